// Package topics tests a service that reads and writes Kafka topics of other teams, on a broker with
// authentication and ACLs. It contains only tests. The flag -full adds more kills and an outage of ten
// minutes:
//
//	scripts/services.sh run --only postgres,kafka -- go test -tags integration -timeout 30m -v ./test/topics -full
package topics
