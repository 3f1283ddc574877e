// Package scenarios tests several features of the library together: under backlogs, deploys,
// outages, shutdowns, lost commits and poison messages. The tests run in memory and in simulated
// time, so they need no server.
//
// A test of one API belongs beside that API's source file.
package scenarios
