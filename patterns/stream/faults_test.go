package stream_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
)

// flakyDB fails randomly before or after a commit and limits the transaction size.
type flakyDB struct {
	store.DB
	rand *rand.Rand
	off  bool
}

func (s *flakyDB) fails(n int) bool { return !s.off && s.rand.IntN(n) == 0 }

func (s *flakyDB) Update(ctx context.Context, op store.Op) error {
	if s.fails(15) {
		return store.Conflict(errors.New("a lock"))
	}

	lost := s.fails(15)
	if lost && s.fails(2) {
		return store.Unconfirmed(errors.New("request lost"))
	}
	if !s.off && len(op.Reads) > 12 {
		return store.TooLarge("12 rows at most")
	}
	if err := s.DB.Update(ctx, op); err != nil || !lost {
		return err
	}
	return store.Unconfirmed(errors.New("response lost"))
}

func (s *flakyDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if s.fails(20) {
		return nil, store.Unavailable(errors.New("unavailable"))
	}
	return s.DB.Read(ctx, keys...)
}

func (s *flakyDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if s.fails(30) {
		return nil, store.Unavailable(errors.New("unavailable"))
	}
	return s.DB.List(ctx, l)
}

func TestJob_ResultsAreExactUnderRandomFaults(t *testing.T) {
	t.Parallel()
	runRandomFaults(t, false)
}

func TestJob_PublishOnCheckpointTakesNothingBack(t *testing.T) {
	t.Parallel()
	runRandomFaults(t, true)
}

// takenBack reports whether a result has lost events since counts was filled, and fills it again.
func takenBack(t *testing.T, db store.DB, counts map[string]int64) bool {
	t.Helper()
	before := maps.Clone(counts)
	clear(counts)
	err := totals.Each(t.Context(), db, "totals", nil, nil, func(r total) bool {
		counts[r.Merchant] = r.Count
		return true
	})
	if err != nil {
		t.Fatal(err)
	}

	for merchant, count := range before {
		if counts[merchant] < count {
			return true
		}
	}
	return false
}

func runRandomFaults(t *testing.T, onCheckpoint bool) {
	reversals := 0
	seeds := uint64(100)
	if testing.Short() || onCheckpoint {
		seeds = 20
	}

	for seed := range seeds {
		r := rand.New(rand.NewPCG(seed, 1))
		w := newFixture(t)
		db := &flakyDB{DB: w.db, rand: r}
		w.db = db
		w.config.Horizon = time.Minute
		w.config.PublishOnCheckpoint = onCheckpoint
		w.restart()
		others := []*stream.Job[total, sale]{w.job}
		want, counts := map[string]total{}, map[string]int64{}
		for i := range 400 {
			switch w.clock.Advance(time.Duration(r.IntN(1000)) * time.Millisecond); r.IntN(8) {
			case 0:
				w.restart()
				others = append(others, w.job)

			case 1: // a replaced process resumes
				_, _ = others[r.IntN(len(others))].RunOnce(t.Context())
			case 2:
				if n := len(w.log.events); n > 0 { // a duplicate, possibly late
					w.log.events = append(w.log.events, w.log.events[max(0, n-1-r.IntN(50))])
				}

			case 3, 4, 5:
				m, amount := fmt.Sprint("m", r.IntN(20)), int64(r.IntN(100)-20)
				w.sold(fmt.Sprint("e", i), m, amount)
				want[m] = program.Step(total{
					m,
					"2026-12-22",
					"USD",
					want[m].Total,
					want[m].Count,
				}, sale{Amount: amount})

			default:
				_, _ = w.job.RunOnce(t.Context())
			}

			if seed < 20 && takenBack(t, db.DB, counts) {
				reversals++
			}
		}

		db.off = true
		w.restart()
		w.run(20 * time.Second)
		var rows []string
		for _, row := range want {
			rows = append(rows, row.String())
		}

		slices.Sort(rows)
		got := (table{t, db}).Rows()
		slices.Sort(got)
		if !slices.Equal(got, rows) {
			t.Fatalf("seed %d: got\n%q, want\n%q", seed, got, rows)
		}
	}

	// Without the option there must be some, or these faults would prove nothing about it.
	t.Logf("readers saw results taken back %d times", reversals)
	if (reversals == 0) != onCheckpoint {
		t.Errorf("got %d reversals with PublishOnCheckpoint = %v", reversals, onCheckpoint)
	}
}
