package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof/cmd/internal/open"
)

// operation performs step n of one benchmark client and returns the number of units processed, such
// as payments or messages. It returns errNoWork to end that client's measurement early without
// failing it.
type operation func(ctx context.Context, client, n int) (int, error)

var errNoWork = errors.New("bench: no messages left to process")

// one turns f into an [operation] that counts each call as one unit of work.
func one(f func(ctx context.Context, client, n int) error) operation {
	return func(ctx context.Context, client, n int) (int, error) { return 1, f(ctx, client, n) }
}

// speed holds the throughput, latency and CPU cost that a benchmark measured.
type speed struct {
	PerSecond float64 `json:"per_second"`
	P50ms     float64 `json:"p50_ms"`
	P99ms     float64 `json:"p99_ms"`
	// CPU is the CPU time in µs per unit of work, such as a payment or message. It includes the
	// time of a local PostgreSQL server.
	CPU float64 `json:"cpu_us"`

	done int
}

// measure calls op concurrently for duration d, at least once per client, with a unique (client, n)
// pair for each call. It stops at the first error.
func measure(ctx context.Context, cpu cpuClock, clients int, d time.Duration, op operation) (speed, error) {
	times := make([][]time.Duration, clients)
	var done atomic.Int64
	all, ctx := errgroup.WithContext(ctx)
	used, began := cpu.now(), time.Now()
	for client := range clients {
		all.Go(func() error {
			for n := 0; n == 0 || time.Since(began) < d; n++ {
				start := time.Now()
				did, err := op(ctx, client, n)
				times[client] = append(times[client], time.Since(start))
				done.Add(int64(did))
				if errors.Is(err, errNoWork) {
					break
				}
				if err := cmp.Or(err, ctx.Err()); err != nil {
					return err
				}
			}

			return nil
		})
	}

	err := all.Wait()
	total, used, units := time.Since(began), cpu.now()-used, float64(done.Load())
	took := slices.Concat(times...)
	slices.Sort(took)
	percentile := func(p int) float64 { return float64(took[len(took)*p/100]) / float64(time.Millisecond) }
	return speed{
		ratio(units, total.Seconds()), percentile(50), percentile(99),
		ratio(float64(used.Microseconds()), units), int(units),
	}, err
}

// ratio returns a/b, or 0 if b is 0, because JSON cannot represent infinity. CPU times are 0 on
// systems without /proc.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// heap returns the live heap size in bytes.
func heap() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// cpuClock reads the CPU time of the benchmarked process and of a local PostgreSQL server. CPU time
// is much less sensitive to other load on the machine than throughput is.
type cpuClock struct {
	// server is the PID of PostgreSQL's main process (the postmaster), or 0 if it is unknown.
	server int
	// process is the PID of the process to measure, or empty for the current process.
	process string
}

func openCPUClock(ctx context.Context, url string) cpuClock {
	if !open.IsPostgres(url) {
		return cpuClock{}
	}

	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return cpuClock{}
	}
	defer conn.Close(ctx) //nolint:errcheck // read-only connection

	var dir string
	if err := conn.QueryRow(ctx, "SHOW data_directory").Scan(&dir); err != nil {
		return cpuClock{}
	}

	text, err := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	if err != nil {
		return cpuClock{} // remote server, or no permission
	}

	line, _, _ := strings.Cut(string(text), "\n")
	pid, _ := strconv.Atoi(strings.TrimSpace(line))
	return cpuClock{server: pid}
}

// now returns the CPU time that the measured process has used so far, plus that of the PostgreSQL
// server if its PID is known.
func (c cpuClock) now() time.Duration {
	total := processTime(cmp.Or(c.process, "self"), -1)
	if c.server == 0 {
		return total
	}
	total += processTime(strconv.Itoa(c.server), -1)
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, p := range all {
		total += processTime(filepath.Base(p), c.server)
	}
	return total
}

// clockTick is the unit of CPU times in /proc on all Linux platforms that Go supports.
const clockTick = 10 * time.Millisecond

// processTime returns the CPU time of process pid if it is a child of process parent, and 0
// otherwise. If parent is -1, that check is skipped and the time includes pid's exited children.
func processTime(pid string, parent int) time.Duration {
	text, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return 0
	}

	_, rest, _ := strings.Cut(string(text), ") ") // skip the command name, which may contain spaces
	var state string
	var of int
	var skip, user, system, userEnded, systemEnded int64
	if _, err := fmt.Sscan(rest, &state, &of, &skip, &skip, &skip, &skip, &skip, &skip, &skip, &skip, &skip, &user, &system, &userEnded, &systemEnded); err != nil {
		return 0
	}

	switch parent {
	case -1:
		return time.Duration(user+system+userEnded+systemEnded) * clockTick
	case of:
		return time.Duration(user+system) * clockTick
	}

	return 0
}
