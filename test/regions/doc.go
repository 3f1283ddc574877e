// Package regions tests the order service in two Regions that each write to their own PostgreSQL
// server, with logical replication in both directions. It runs the SQL of
// https://github.com/retryproof/retryproof/blob/main/docs/library/scaling-out.md.
//
//	scripts/services.sh run --only postgres16,etcd -- \
//		go test -tags integration ./test/regions
package regions
