package stream_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/patterns/stream/streamtest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// total is the result type of these tests.
type total struct {
	Merchant, Day, Currency string
	Total, Count            int64
}

var totals = stream.NewTables("totals", func(t *total, c *store.Columns) {
	store.Text(c, "merchant", &t.Merchant)
	store.Text(c, "day", &t.Day)
	store.Text(c, "currency", &t.Currency)
	c.Key()
	c.Changes()
	store.Int(c, "total", &t.Total)
	store.Int(c, "count", &t.Count)
})

func (t total) String() string {
	return fmt.Sprint(t.Merchant, " ", t.Day, " ", t.Currency, " ", t.Total, " ", t.Count)
}

func parse(rows []string) []total {
	out := make([]total, len(rows))
	for i, r := range rows {
		t := &out[i]
		if _, err := fmt.Sscan(r, &t.Merchant, &t.Day, &t.Currency, &t.Total, &t.Count); err != nil {
			panic(err)
		}
	}
	return out
}

// table implements streamtest.Table.
type table struct {
	*testing.T
	db store.DB
}

func (t table) Writer() streamtest.Writer {
	return writer{t, stream.NewResults(t.db, totals, "totals")}
}

func (t table) Replaced(err error) bool { return stream.Replaced(err) }

func (t table) Empty() {
	if err := store.Empty(t.Context(), t.db, totals.Schemas()); err != nil {
		t.Fatal(err)
	}
}

func (t table) Rows() []string {
	t.Helper()
	out := []string{}
	err := totals.Each(t.Context(), t.db, "totals", nil, nil, func(r total) bool {
		out = append(out, r.String())
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

type writer struct {
	table
	results *stream.Results[total]
}

var now = time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)

func (w writer) Start(run string, attempt int) error {
	return w.results.Start(w.Context(), run, attempt, now)
}

func (w writer) Write(rows []string) error { return w.results.Write(w.Context(), parse(rows), now) }

func (w writer) Barrier(id int64) (int64, error) {
	tag, err := w.results.Barrier(w.Context(), id, now)
	return int64(tag), err
}

func (w writer) Restore(checkpoint int64, state []string) error {
	_, err := w.results.Restore(w.Context(), stream.Tag(checkpoint), held(parse(state)), now)
	return err
}

// held implements stream.State.
type held []total

func (h held) Get(_ context.Context, keys []total) (out []total, _ error) {
	for _, r := range h {
		if slices.Contains(keys, total{Merchant: r.Merchant, Day: r.Day, Currency: r.Currency}) {
			out = append(out, r)
		}
	}
	return out, nil
}

func (h held) Each(_ context.Context, f func(total) bool) error {
	for _, r := range h {
		if !f(r) {
			break
		}
	}
	return nil
}

func TestResults_Conformance(t *testing.T) {
	t.Parallel()
	streamtest.Run(t, func(t *testing.T) streamtest.Table { return table{t, memory.New()} })
}

func TestResults_RejectsWriterWhoseGenerationWasIssuedAgain(t *testing.T) {
	t.Parallel()
	ctx, now, db := t.Context(), time.Unix(1, 0), table{t, memory.New()}
	start := func(run string) *stream.Results[total] {
		w := stream.NewResults(db.db, totals, "totals")
		if err := w.Start(ctx, run, 0, now); err != nil {
			t.Fatal(err)
		}
		return w
	}

	lost := start("on the old primary")
	db.Empty()
	start("on the new primary")

	if err := lost.Write(ctx, []total{{Merchant: "m1", Total: 1}}, now); !stream.Replaced(err) {
		t.Errorf("got %v, want the writer to be replaced", err)
	}
}
