//go:build integration && linux

package partition

import (
	"bufio"
	"context"
	"crypto/tls"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"os"
	"os/exec"
	"sync"
	"testing"
)

const envReplica = "RETRYPROOF_TEST_CUT_REPLICA"

func TestMain(m *testing.M) {
	if os.Getenv(envReplica) == "" {
		m.Run()
		return
	}
	if err := runReplica(os.Args[1], os.Args[2]); err != nil {
		panic(err)
	}
}

// runReplica is the process that gets cut off. It connects to the bank, waits for a line of input, and
// sends every payment. It then leaves recovery to the other replica, but keeps its connections open.
func runReplica(path, bankURL string) error {
	ctx := context.Background()
	transport := &countingTransport{Transport: &http.Transport{
		TLSClientConfig:     &tls.Config{InsecureSkipVerify: true},
		ForceAttemptHTTP2:   true,
		MaxIdleConnsPerHost: payments,
	}}
	s, err := openShop(ctx, path, bankURL, &http.Client{Transport: transport})
	if err != nil {
		return err
	}

	var connecting sync.WaitGroup
	for range payments {
		connecting.Go(func() {
			response, err := (&http.Client{Transport: transport.Transport}).Get(bankURL + "/connect")
			if err != nil {
				panic(err)
			}
			_ = response.Body.Close()
		})
	}
	connecting.Wait()
	fmt.Println("connected")
	if _, err := fmt.Scanln(); err != nil {
		return err
	}

	transport.unsent.Add(payments)
	for n := 1; n < payments; n += 2 {
		err := s.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
			_, err := s.pay.Start(ctx, tx, scopeOf(n), n)
			return err
		})
		if err != nil {
			return err
		}
	}
	for n := 0; n < payments; n += 2 {
		go func() { _, _ = s.pay.Do(ctx, scopeOf(n), n) }()
	}

	running, stop := context.WithCancel(ctx)
	go func() { _ = s.client.Run(running) }()
	transport.unsent.Wait()
	stop()
	fmt.Println("sent")

	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// countingTransport counts down unsent for each charge that it has written.
type countingTransport struct {
	*http.Transport
	unsent sync.WaitGroup
}

func (c *countingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	// On a busy machine, a started payment is overdue, and is looked up before its first call. That lookup
	// could not cross the cut, so report what it would find.
	if r.Method == http.MethodGet {
		return &http.Response{StatusCode: http.StatusNotFound, Body: http.NoBody}, nil
	}

	trace := &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { c.unsent.Done() }}
	return c.Transport.RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
}

// replica controls a process that runs [runReplica].
type replica struct {
	t      *testing.T
	input  io.Writer
	output *bufio.Scanner
	kill   func()
}

func startReplica(t *testing.T, path, bankURL string) *replica {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	cmd := exec.CommandContext(ctx, os.Args[0], path, bankURL)
	cmd.Env = append(os.Environ(), envReplica+"=1")
	cmd.Stderr = os.Stderr

	kill := sync.OnceFunc(func() {
		cancel()
		_ = cmd.Wait()
	})
	t.Cleanup(kill)

	input, err := cmd.StdinPipe()
	must(t, err)
	output, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	return &replica{t: t, input: input, output: bufio.NewScanner(output), kill: kill}
}

func (r *replica) await(line string) {
	r.t.Helper()
	if !r.output.Scan() || r.output.Text() != line {
		r.t.Fatalf("the replica printed %q, want %q", r.output.Text(), line)
	}
}

func (r *replica) proceed() {
	r.t.Helper()
	_, err := fmt.Fprintln(r.input)
	must(r.t, err)
}
