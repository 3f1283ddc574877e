// Package retrytype declares the values that the client, the drivers and applications share: errors
// and their outcomes, idempotency keys and scopes, fingerprints, IDs and states.
//
// It reads no clock and no randomness, so the same input produces the same IDs in every process,
// Region and release.
//
// The API is stable, except for the helpers whose comments say that they may change.
package retrytype
