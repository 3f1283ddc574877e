// Package jobqueue tests "Coming from a job queue" in
// https://github.com/retryproof/retryproof/blob/main/docs/library/background-jobs.md. The tests use
// the public API and Client.Run in simulated time, with defaults unless a setting is their subject.
package jobqueue
