// Package testservice hands tests the services that scripts/services.sh starts.
// It is the only place that skips a test because a service is missing, and it
// fails the test instead when the variable CI is set: a check that quietly does
// not run is worse than one that fails.
package testservice

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// The environment variables that name the services.
const (
	EnvPostgres        = "RETRYPROOF_TEST_POSTGRES"
	EnvPostgresReplica = "RETRYPROOF_TEST_POSTGRES_REPLICA"
	EnvPostgresPair    = "RETRYPROOF_TEST_POSTGRES_PAIR"
	EnvPgBouncer       = "RETRYPROOF_TEST_PGBOUNCER"
	EnvNATS            = "RETRYPROOF_TEST_NATS"
	EnvDynamoDB        = "RETRYPROOF_TEST_DYNAMODB"
	EnvSQS             = "RETRYPROOF_TEST_SQS"
	EnvKafka           = "RETRYPROOF_TEST_KAFKA"
	EnvRabbitMQ        = "RETRYPROOF_TEST_RABBITMQ"
	EnvValkey          = "RETRYPROOF_TEST_VALKEY"
	EnvEtcd            = "RETRYPROOF_TEST_ETCD"
	EnvChromium        = "RETRYPROOF_TEST_CHROMIUM"
)

// Postgres returns the postgres:// URL of a PostgreSQL server. The test shares the
// server with others: it must make a schema or a database of its own.
func Postgres(t testing.TB) string {
	t.Helper()
	return need(t, EnvPostgres, "PostgreSQL")
}

// PostgresReplica returns the postgres:// URL of a hot standby of [Postgres].
func PostgresReplica(t testing.TB) string {
	t.Helper()
	return need(t, EnvPostgresReplica, "a PostgreSQL read replica")
}

// PostgresPair makes a primary and a hot standby for the calling test alone, which may set, promote and
// stop them, and returns their postgres:// URLs, of a role that may do all that.
func PostgresPair(t testing.TB) (primary, standby string) {
	t.Helper()
	made, err := exec.Command(need(t, EnvPostgresPair, "a PostgreSQL primary with a standby")).Output() //nolint:gosec // the command is the developer's
	if urls := strings.Fields(string(made)); err == nil && len(urls) == 2 {
		return urls[0], urls[1]
	}
	t.Fatalf("%s: %v\n%s", EnvPostgresPair, err, made)
	return "", ""
}

// PgBouncer returns the postgres:// URL of a transaction pooler before [Postgres]:
// every transaction may run on another connection.
func PgBouncer(t testing.TB) string {
	t.Helper()
	return need(t, EnvPgBouncer, "the transaction pooler pgbouncer")
}

// NATS returns the nats:// URL of a NATS server with JetStream. The test shares
// the server with others: its streams need names of their own.
func NATS(t testing.TB) string {
	t.Helper()
	return need(t, EnvNATS, "a NATS server with JetStream")
}

// DynamoDB returns the http:// URL of a server that speaks Amazon DynamoDB's API, and SNS's. The test
// shares it with others: its tables and topics need names of their own.
func DynamoDB(t testing.TB) string {
	t.Helper()
	return need(t, EnvDynamoDB, "a DynamoDB emulator (moto)")
}

// SQS returns the http:// URL of a server that speaks Amazon SQS's API. The test shares it with others:
// its queues need names of their own.
func SQS(t testing.TB) string {
	t.Helper()
	return need(t, EnvSQS, "an SQS emulator (ElasticMQ)")
}

// Kafka returns the kafka:// URL of an Apache Kafka broker, without a topic. The test
// shares the broker with others: its topics and groups need names of their own.
func Kafka(t testing.TB) string {
	t.Helper()
	return need(t, EnvKafka, "an Apache Kafka broker")
}

// RabbitMQ returns the amqp:// URL of a RabbitMQ server. The test shares the server
// with others: its queues need names of their own.
func RabbitMQ(t testing.TB) string {
	t.Helper()
	return need(t, EnvRabbitMQ, "a RabbitMQ server")
}

// Valkey returns the valkey:// URL of a Valkey or Redis server. The test shares the server with
// others: its keys need a prefix of their own.
func Valkey(t testing.TB) string {
	t.Helper()
	return need(t, EnvValkey, "a Valkey or Redis server")
}

// Etcd returns the path of an etcd server, of which a test starts its own.
func Etcd(t testing.TB) string {
	t.Helper()
	return need(t, EnvEtcd, "the key-value store etcd")
}

// Chromium returns the path of a Chromium binary. As root it needs --no-sandbox.
func Chromium(t testing.TB) string {
	t.Helper()
	return need(t, EnvChromium, "the browser Chromium")
}

// Tool returns the path of a program that a test runs, such as curl.
func Tool(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		end(t, "%s is missing: apt-get install %[1]s", name)
	}
	return path
}

// Missing ends a test whose program could not be installed: why is what the installation said.
func Missing(t testing.TB, what, why string) {
	t.Helper()
	end(t, "%s could not be installed: %s", what, why)
}

func need(t testing.TB, env, what string) string {
	t.Helper()
	value := os.Getenv(env)
	if value == "" {
		end(t, "%s is missing: run scripts/services.sh run -- go test ./..., or set %s", what, env)
	}
	return value
}

// end skips the test, or fails it in CI.
func end(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatalf(format, args...)
	}
	t.Skipf(format, args...)
}
