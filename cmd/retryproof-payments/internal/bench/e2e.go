package bench

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
)

type e2eFlags struct {
	Merchants   int           `help:"For the e2e benchmark: number of merchants that the payments are spread over." default:"1000"`
	PushLatency time.Duration `name:"push-latency" help:"For the e2e benchmark: simulated response time of the push provider." default:"0s"`
	Rate        int           `help:"For the e2e benchmark: payments to send per second. Default: as fast as the service responds."`
}

// e2eResult measures payments from request to notification. Its CPU time covers the serve process
// and a local PostgreSQL server, but not the load generator or an external broker.
type e2eResult struct {
	speed
	Done     int     `json:"done"`
	Rejected int64   `json:"rejected"` // number of 429 and 503 responses; those requests were retried
	RawCPU   float64 `json:"raw_cpu_us"`
	CPURatio float64 `json:"cpu_ratio"`

	// Backlog is the number of payments still waiting for their notification, and MemoryMB is the
	// resident memory of "retryproof-payments serve". Both are sampled after each quarter of --duration.
	Backlog  []int `json:"backlog"`
	MemoryMB []int `json:"memory_mb"`
}

// e2e runs the end-to-end benchmark: it starts "retryproof-payments serve" as a child process, sends it
// payments over HTTP and measures the time until each notification arrives.
func (c *Command) e2e(ctx context.Context, out cli.Output, store open.OpenedStore) error {
	if c.Merchants < 1 || c.Rate < 0 || c.PushLatency < 0 {
		return cli.Misusef("--merchants must be positive, and --rate and --push-latency must not be negative")
	}

	cpu := openCPUClock(ctx, c.Store)
	raw, err := c.baseline(ctx, cpu, store.Kind)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "retryproof-e2e-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	load := newTraffic(c.e2eFlags)
	defer load.providers.Close()
	server, err := c.startServe(ctx, dir, load, out.Stderr)
	if err != nil {
		return err
	}
	defer kill(server)

	cpu.process = strconv.Itoa(server.Process.Pid)
	r, err := c.drive(ctx, cpu, load)
	if err != nil {
		return err
	}

	r.RawCPU, r.CPURatio = raw.CPU, ratio(r.CPU, raw.CPU)
	if c.Format == "json" {
		return out.JSON(r)
	}
	_, err = fmt.Fprintf(out.Stdout, "e2e on %s: %.0f payments/s, notified after %.0f ms (p50), %.0f ms (p99)\n"+
		"CPU: %.0f µs per payment, equal to the CPU of %.1f one-row database commits; %d requests rejected\n"+
		"after each quarter of the run: backlog %v payments awaiting notification, server memory %v MB\n",
		store.Kind, r.PerSecond, r.P50ms, r.P99ms, r.CPU, r.CPURatio, r.Rejected, r.Backlog, r.MemoryMB)
	return err
}

// baseline measures single-row INSERT transactions, against which the end-to-end result is
// compared. It runs for up to 3 seconds, after a warm-up that opens the connections. It returns
// zero for stores other than SQLite and PostgreSQL.
func (c *Command) baseline(ctx context.Context, cpu cpuClock, kind string) (speed, error) {
	table, err := openRaw(ctx, kind, c.Store, c.Clients)
	if err != nil {
		return speed{}, open.StoreError(err)
	}
	if table == nil {
		return speed{}, nil
	}
	defer func() { _ = table.close(context.WithoutCancel(ctx)) }()

	if _, err := measure(ctx, cpu, c.Clients, min(c.Duration, time.Second), table.insert); err != nil {
		return speed{}, err
	}
	return measure(ctx, cpu, c.Clients, min(c.Duration, 3*time.Second), table.insert)
}

var readyURL = regexp.MustCompile(`http://\S+`)

// startServe starts "retryproof-payments serve" as a child process, waits until it is ready, and sets
// load.service to its URL.
func (c *Command) startServe(ctx context.Context, dir string, load *traffic, log io.Writer) (*exec.Cmd, error) {
	names := map[string]string{}
	for i := range e2eBuyers {
		names[load.token(i)] = fmt.Sprint("u", i)
	}
	tokens, _ := json.Marshal(names) // strings always encode
	tokensFile := filepath.Join(dir, "tokens.json")

	self, err := os.Executable()
	if err = errors.Join(err, os.WriteFile(tokensFile, tokens, 0o600)); err != nil {
		return nil, err
	}
	if c.Store == "memory" {
		c.Queue = cmp.Or(c.Queue, "memory")
	}

	server := exec.CommandContext(ctx, self, "serve", //nolint:gosec // this executable
		"--listen", "127.0.0.1:0", "--data", dir, "--tokens", tokensFile,
		"--psp", load.providers.URL, "--push", load.providers.URL, "--log-level", "error")

	// The shell may be configured for a real installation, which must not receive this traffic.
	inherited := regexp.MustCompile(`^(STRIPE_|RETRYPROOF_(STORE|QUEUE|KEYS|WINDOW))`)
	server.Env = append(slices.DeleteFunc(os.Environ(), inherited.MatchString),
		"RETRYPROOF_STORE="+c.Store, "STRIPE_API_KEY=sk_test_bench", "STRIPE_WEBHOOK_SECRET="+load.secret)
	if c.Queue != "" {
		server.Env = append(server.Env, "RETRYPROOF_QUEUE="+c.Queue)
	}
	server.Stderr = log

	stdout, err := server.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := server.Start(); err != nil {
		return nil, err
	}
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if load.service = readyURL.FindString(lines.Text()); load.service != "" {
			return server, nil
		}
	}
	kill(server)
	return nil, errors.New("retryproof-payments serve exited before it was ready; see its error above")
}

func kill(server *exec.Cmd) {
	_ = server.Process.Kill()
	_ = server.Wait()
}

// drive sends one payment as a warm-up, then sends payments for --duration and measures them. The
// measured time includes waiting for the last notifications.
func (c *Command) drive(ctx context.Context, cpu cpuClock, load *traffic) (r e2eResult, err error) {
	if _, err := load.run(ctx, 1, 0); err != nil {
		return r, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sampled := make(chan struct{})
	go func() {
		defer close(sampled)
		for len(r.Backlog) < 4 && sleep(ctx, c.Duration/4) == nil {
			r.Backlog = append(r.Backlog, load.backlog())
			r.MemoryMB = append(r.MemoryMB, residentMB(cpu.process))
		}
	}()

	used, began := cpu.now(), time.Now()
	latencies, err := load.run(ctx, c.Clients, c.Duration)
	elapsed, used := time.Since(began), cpu.now()-used
	cancel()
	<-sampled
	if err != nil {
		return r, err
	}

	slices.Sort(latencies)
	r.Done, r.Rejected = len(latencies), load.rejected.Load()
	r.speed = speed{
		PerSecond: ratio(float64(r.Done), elapsed.Seconds()),
		P50ms:     latencies[r.Done/2].Seconds() * 1000,
		P99ms:     latencies[r.Done*99/100].Seconds() * 1000,
		CPU:       ratio(float64(used.Microseconds()), float64(r.Done)),
	}
	return r, nil
}

// residentMB returns the memory of a process, or 0 without /proc.
func residentMB(pid string) int {
	text, _ := os.ReadFile("/proc/" + pid + "/statm")
	fields := strings.Fields(string(text))
	if len(fields) < 2 {
		return 0
	}
	pages, _ := strconv.Atoi(fields[1])
	return pages * os.Getpagesize() >> 20
}
