// Package testservice gives tests access to the services that scripts/services.sh starts.
//
// A test whose service is missing is skipped. If the CI environment variable is set it fails
// instead, so that coverage cannot disappear unnoticed.
//
// Servers are shared between tests. Use unique schema, table, topic, queue and key names.
package testservice

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
)

// Environment variables set by scripts/services.sh.
const (
	EnvPostgres        = "RETRYPROOF_TEST_POSTGRES"
	EnvPostgresReplica = "RETRYPROOF_TEST_POSTGRES_REPLICA"
	EnvPostgresPair    = "RETRYPROOF_TEST_POSTGRES_PAIR"
	EnvPostgres16      = "RETRYPROOF_TEST_POSTGRES_16"
	EnvPgRepack        = "RETRYPROOF_TEST_PG_REPACK"
	EnvPgBouncer       = "RETRYPROOF_TEST_PGBOUNCER"
	EnvMySQL           = "RETRYPROOF_TEST_MYSQL"
	EnvMySQLSpare      = "RETRYPROOF_TEST_MYSQL_SPARE"
	EnvMySQLPrivate    = "RETRYPROOF_TEST_MYSQL_PRIVATE"
	EnvNATS            = "RETRYPROOF_TEST_NATS"
	EnvDynamoDB        = "RETRYPROOF_TEST_DYNAMODB"
	EnvSQS             = "RETRYPROOF_TEST_SQS"
	EnvKafka           = "RETRYPROOF_TEST_KAFKA"
	EnvKafkaSASL       = "RETRYPROOF_TEST_KAFKA_SASL"
	EnvRabbitMQ        = "RETRYPROOF_TEST_RABBITMQ"
	EnvValkey          = "RETRYPROOF_TEST_VALKEY"
	EnvStripeMock      = "RETRYPROOF_TEST_STRIPE_MOCK"
	EnvEtcd            = "RETRYPROOF_TEST_ETCD"
	EnvPatroni         = "RETRYPROOF_TEST_PATRONI"
	EnvTemporal        = "RETRYPROOF_TEST_TEMPORAL"
	EnvChromium        = "RETRYPROOF_TEST_CHROMIUM"
	EnvInterop         = "RETRYPROOF_TEST_INTEROP"
)

// Postgres16 returns the directory of the binaries of PostgreSQL 16 or later.
func Postgres16(t testing.TB) string {
	t.Helper()
	return need(t, EnvPostgres16, "PostgreSQL 16")
}

// PgRepack returns the path of pg_repack, whose extension the server of [Postgres] has.
func PgRepack(t testing.TB) string {
	t.Helper()
	return need(t, EnvPgRepack, "pg_repack")
}

// StripeMock returns the http:// URL of stripe-mock.
func StripeMock(t testing.TB) string {
	t.Helper()
	return need(t, EnvStripeMock, "stripe-mock")
}

// StripeTestKey returns STRIPE_TEST_KEY, a key for Stripe's test mode. Without one the test is
// skipped, even in CI. Any other key fails the test, because it could move real money.
func StripeTestKey(t testing.TB) string {
	t.Helper()
	key := os.Getenv("STRIPE_TEST_KEY")
	if key == "" {
		t.Skip("set STRIPE_TEST_KEY to run against Stripe's test mode")
	}
	if !strings.HasPrefix(key, "sk_test_") && !strings.HasPrefix(key, "rk_test_") {
		t.Fatal("STRIPE_TEST_KEY must be a test-mode key")
	}
	return key
}

// NATS returns the nats:// URL of a NATS server with JetStream.
func NATS(t testing.TB) string {
	t.Helper()
	return need(t, EnvNATS, "NATS")
}

// DynamoDB returns the http:// URL of a DynamoDB and SNS emulator.
func DynamoDB(t testing.TB) string {
	t.Helper()
	return need(t, EnvDynamoDB, "moto")
}

// SQS returns the http:// URL of an SQS emulator.
func SQS(t testing.TB) string {
	t.Helper()
	return need(t, EnvSQS, "ElasticMQ")
}

// Kafka returns the kafka:// URL of a Kafka broker, without a topic.
func Kafka(t testing.TB) string {
	t.Helper()
	return need(t, EnvKafka, "Kafka")
}

// KafkaSASL returns a URL of the broker of [Kafka] for the principal "User:service", who may do only
// what ACLs allow.
func KafkaSASL(t testing.TB) string {
	t.Helper()
	return need(t, EnvKafkaSASL, "Kafka")
}

// RabbitMQ returns the amqp:// URL of a RabbitMQ server.
func RabbitMQ(t testing.TB) string {
	t.Helper()
	return need(t, EnvRabbitMQ, "RabbitMQ")
}

// Valkey returns the valkey:// URL of a Valkey or Redis server.
func Valkey(t testing.TB) string {
	t.Helper()
	return need(t, EnvValkey, "Valkey")
}

// Etcd returns the path of the etcd binary. The test starts the server itself.
func Etcd(t testing.TB) string {
	t.Helper()
	return need(t, EnvEtcd, "etcd")
}

// Patroni returns the directory of the PostgreSQL binaries for a Patroni cluster. It skips the
// test, or fails it in CI, if Patroni is not available.
func Patroni(t testing.TB) string {
	t.Helper()
	return need(t, EnvPatroni, "Patroni")
}

// Temporal returns the host and port of Temporal's development server.
func Temporal(t testing.TB) string {
	t.Helper()
	return need(t, EnvTemporal, "Temporal")
}

// Chromium returns the path of a Chromium binary. As root it needs --no-sandbox.
func Chromium(t testing.TB) string {
	t.Helper()
	return need(t, EnvChromium, "Chromium")
}

// Interop skips the test, or fails it in CI, unless the environment permits downloading and running
// third-party libraries.
func Interop(t testing.TB) {
	t.Helper()
	need(t, EnvInterop, "third-party libraries")
}

// Tool returns the path of a program on PATH, such as curl.
func Tool(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, name, "install the program and add it to PATH")
	}
	return path
}

// Missing skips the test because a dependency is unavailable, or fails it in CI.
func Missing(t testing.TB, name, hint string) {
	t.Helper()
	const format = "missing test dependency: %s; %s" // parsed by scripts/test.sh
	if os.Getenv("CI") != "" {
		t.Fatalf(format, name, hint)
	}
	t.Skipf(format, name, hint)
}

func need(t testing.TB, env, name string) string {
	t.Helper()
	value := os.Getenv(env)
	if value == "" {
		Missing(t, name, "run scripts/services.sh run -- go test -tags integration ./..., or set "+env)
	}
	return value
}

// portsTried gives each FreePort call a different port.
var portsTried atomic.Int64

// FreePort returns an unused port on 127.0.0.1, below the ephemeral range. An ephemeral port could be
// taken by another test before the server starts or while it restarts. The UDP port with the same number
// is held until the test ends, so that FreePort in another process skips it.
func FreePort(t testing.TB) int {
	t.Helper()
	for range 1000 {
		// Try ports from 10,000 to 19,999. The process ID makes each test binary start at another one.
		port := 10_000 + (os.Getpid()*101+int(portsTried.Add(1)))%10_000
		address := fmt.Sprint("127.0.0.1:", port)
		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = reservation.Close() })

		// The TCP port is free if nothing accepts a connection on it.
		c, err := net.Dial("tcp", address)
		if err != nil {
			return port
		}
		_ = c.Close()
	}
	t.Fatal("no port is free")
	return 0
}
