// Package faults tests recovery with real processes, drivers and servers. It contains only tests.
//
// Each test round puts a service under load and injects faults. It then measures how long every
// replica takes to serve again, and waits until the database and the external services agree with
// the responses that the clients received. See
// https://github.com/retryproof/retryproof/blob/main/docs/contributing/testing.md#the-fault-suite
// for the flags and results.
package faults
