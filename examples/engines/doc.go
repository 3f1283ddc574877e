// Package engines tests the programs in its subdirectories, which pay from River, Temporal and JetStream.
//
// It is outside the repository's workspace, so that only these tests compile those SDKs:
//
//	scripts/test.sh --only engines
package engines
