package stream_test

import (
	"context"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// endless generates sales for a thousand merchants, 7 ms apart.
type endless struct{ n int }

func (*endless) Seek(context.Context, stream.Position) error    { return nil }
func (*endless) Confirm(context.Context, stream.Position) error { return nil }

func (e *endless) Read(_ context.Context, limit int) ([]event, stream.Position, error) {
	out := make([]event, limit)
	for i := range out {
		out[i] = event{
			ID:   "pay_" + strconv.Itoa(e.n),
			At:   now.Add(time.Duration(e.n) * 7 * time.Millisecond),
			Data: sale{Merchant: strconv.Itoa(e.n % 1000), Amount: 1},
		}
		e.n++
	}
	return out, "", nil
}

func BenchmarkEvents(b *testing.B) {
	p := program
	p.Fingerprint = func(s sale) uint32 { return uint32(s.Amount) }
	countEvents(b, p)
}

// labeled is a total with a text value, which the job must check after each Step.
type labeled struct {
	total
	Label string
}

var labeledTotals = stream.NewTables("labeled", func(t *labeled, c *store.Columns) {
	store.Text(c, "merchant", &t.Merchant)
	store.Text(c, "day", &t.Day)
	store.Text(c, "currency", &t.Currency)
	c.Key()
	c.Changes()
	store.Int(c, "total", &t.Total)
	store.Int(c, "count", &t.Count)
	store.Text(c, "label", &t.Label)
})

// BenchmarkValues compares results with and without a text value. Both use the default fingerprint.
func BenchmarkValues(b *testing.B) {
	b.Run("plain", func(b *testing.B) {
		p := program
		p.Fingerprint = nil
		countEvents(b, p)
	})
	b.Run("text", func(b *testing.B) {
		countEvents(b, stream.Program[labeled, sale]{
			Tables: labeledTotals,
			Row: func(s sale) (labeled, error) {
				key, err := program.Row(s)
				return labeled{total: key}, err
			},
			Step: func(t labeled, s sale) labeled { return labeled{program.Step(t.total, s), s.Merchant} },
		})
	})
}

func countEvents[R comparable](b *testing.B, p stream.Program[R, sale]) {
	job, err := stream.New(memory.New(), &endless{}, p, stream.Config{SingleProcess: true})
	if err != nil {
		b.Fatal(err)
	}

	for n := 0; n < b.N; {
		did, err := job.RunOnce(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		n += did
	}
}

// BenchmarkRestart loads the IDs of a full horizon, about a million.
func BenchmarkRestart(b *testing.B) {
	const ids = 1_000_000
	db, source, config := memory.New(), &endless{}, stream.Config{SingleProcess: true}
	start := func() *stream.Job[total, sale] {
		job, err := stream.New(db, source, program, config)
		if err == nil {
			_, err = job.RunOnce(b.Context())
		}
		if err != nil {
			b.Fatal(err)
		}
		return job
	}

	first := start()
	for source.n < ids {
		if _, err := first.RunOnce(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
	if err := first.Close(b.Context()); err != nil {
		b.Fatal(err)
	}

	var job *stream.Job[total, sale]
	for b.Loop() {
		job = start()
	}

	with := heapBytes()
	runtime.KeepAlive(job)
	b.ReportMetric(float64(with-heapBytes())/ids, "bytes/ID")
	runtime.KeepAlive(db)
}

func heapBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
