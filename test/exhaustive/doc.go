// Package exhaustive tries every short sequence of faults on one record, through the public API, and
// judges each by the provider's own books. It runs one goroutine at a time with a manual clock, so a failure
// always replays.
//
//	go test ./test/exhaustive -v            # two faults in every setting
//	go test ./test/exhaustive -v -faults=3
//	go run ./test/exhaustive/mutate         # checks which mutants of the engine two faults find
//
// See https://github.com/retryproof/retryproof/blob/main/docs/contributing/testing.md#the-exhaustive-test.
package exhaustive
