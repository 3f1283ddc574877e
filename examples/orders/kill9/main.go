// Command kill9 kills the order service at random moments while clients place orders and top up.
// It then verifies that each key has one order, debit and shipment, and that every card charge was
// credited once, although top-ups are never retried. From the root of the repository:
//
//	scripts/services.sh run --only postgres,nats -- go run ./examples/orders/kill9 -kills 15
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/retryproof/retryproof/examples/orders/internal/testbed"
)

var (
	postgresURL = flag.String("postgres", os.Getenv("RETRYPROOF_TEST_POSTGRES"), "PostgreSQL server `URL`; a temporary database is created on it")
	natsURL     = flag.String("nats", os.Getenv("RETRYPROOF_TEST_NATS"), "`URL` of a disposable NATS server; a stream is left on it")
	listen      = flag.String("listen", "127.0.0.1:18081", "`address` for the service")
	kills       = flag.Int("kills", 15, "number of times to kill the service")
	clients     = flag.Int("clients", 8, "number of concurrent clients")
	uptime      = flag.Duration("uptime", 400*time.Millisecond, "longest time between startup and a kill")
)

func main() {
	flag.Parse()
	if *clients <= 0 || *uptime <= 0 || *kills <= 0 {
		log.Fatal("-clients, -kills and -uptime must be positive")
	}
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	pool, drop, err := testbed.NewDatabase(ctx, *postgresURL)
	if err != nil {
		return err
	}
	defer drop()
	if _, err := pool.Exec(ctx, "UPDATE accounts SET balance = $1", openingBalance); err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "retryproof-kill9-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	s := service{binary: filepath.Join(dir, "server")}
	build := exec.CommandContext(ctx, "go", "build", "-o", s.binary, "github.com/retryproof/retryproof/examples/orders/server")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the service: %w: %s", err, out)
	}

	// The delay makes most kills fall between a charge and its commit.
	processor := &testbed.Processor{AfterCharge: func() { time.Sleep(50 * time.Millisecond) }}
	cards := httptest.NewServer(processor)
	defer cards.Close()

	s.env = []string{
		"DATABASE_URL=" + pool.Config().ConnString(),
		"NATS_URL=" + *natsURL,
		"STREAM=" + pool.Config().ConnConfig.Database,
		"CARDS_URL=" + cards.URL,
		"LISTEN=" + *listen,
		"WEBHOOK_SECRET=whsec_a2lsbDk=",
		"DEMO_PASSWORD=" + password,
	}
	defer s.kill()
	if err := s.start(ctx); err != nil {
		return err
	}

	load := startLoad(ctx)
	for range *kills {
		time.Sleep(rand.N(*uptime))
		s.kill()
		if err := s.start(ctx); err != nil {
			return err
		}
	}
	if err := load.finish(); err != nil {
		return err
	}

	fmt.Printf("%d kills, %d requests; waiting for leases to expire and recovery to finish\n", *kills, load.requests.Load())
	return verify(ctx, pool, load, processor)
}

// service is the process under test.
type service struct {
	binary  string
	env     []string
	process *exec.Cmd
}

// start starts the process and waits until it listens.
func (s *service) start(ctx context.Context) error {
	process := exec.CommandContext(ctx, s.binary)
	process.Env, process.Stderr = append(os.Environ(), s.env...), os.Stderr
	if err := process.Start(); err != nil {
		return err
	}
	s.process = process

	for end := time.Now().Add(time.Minute); time.Now().Before(end) && ctx.Err() == nil; {
		if conn, err := net.DialTimeout("tcp", *listen, time.Second); err == nil {
			return conn.Close()
		}
		time.Sleep(5 * time.Millisecond)
	}
	return errors.New("the service did not start listening; see its output above")
}

func (s *service) kill() {
	if s.process != nil {
		_ = s.process.Process.Kill()
		_ = s.process.Wait()
	}
}
