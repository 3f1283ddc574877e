package stream_test

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"
)

// sumTo sums the distinct events among the first n of the log.
func (w *fixture) sumTo(n int) total {
	sum, ids := total{Merchant: "m1", Day: "2026-12-22", Currency: "USD"}, map[string]bool{}
	for _, e := range w.log.events[:n] {
		if !ids[e.ID] {
			sum, ids[e.ID] = program.Step(sum, e.Data), true
		}
	}
	return sum
}

// recount corrects the marked row from the events that the job has read, and reports whether there was one.
func (w *fixture) recount() bool {
	w.Helper()
	marked, err := w.job.Recounts(w.Context(), 10)
	if err != nil {
		w.Fatal(err)
	}
	if len(marked) == 0 || !w.job.Running() {
		return false
	}

	read, _ := strconv.Atoi(string(w.job.Position()))
	if err := w.job.Correct(w.Context(), []total{w.sumTo(read)}); err != nil {
		w.Fatal(err)
	}
	return true
}

func TestCorrect_RecountsARowThatNeverRests(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.config.Batch = 3 // the job stays behind the log
	w.restart()
	random := rand.New(rand.NewPCG(1, 1))

	recounts := 0
	for i := range 600 {
		w.sold(fmt.Sprint("e", i), "m1", 1)
		late := event{ID: fmt.Sprint("late", i), At: now.Add(-3 * time.Hour), Data: sale{Merchant: "m1", Amount: 1000}}
		w.log.events = append(w.log.events, late, w.log.events[random.IntN(len(w.log.events))])

		w.run(100 * time.Millisecond)
		if w.recount() {
			recounts++
			if err := w.job.Save(t.Context()); err != nil {
				t.Fatal(err)
			}
			read, _ := strconv.Atoi(string(w.job.Position()))
			w.want(w.sumTo(read).String())
		}

		w.clock.Advance(time.Second)
		if random.IntN(20) == 0 {
			w.restart()
		}
	}
	if recounts < 5 {
		t.Errorf("got %d recounts in 11 minutes of late events, want about one a minute", recounts)
	}

	w.run(10 * time.Second)
	w.clock.Advance(time.Minute)
	w.recount()
	w.run(3 * time.Second)
	w.want("m1 2026-12-22 USD 600600 1200")
	w.wantRecounts()
}

// The application's index may lack the latest late event, so that event needs a further recount.
func TestCorrect_KeepsARecentMarkAcrossARestart(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	for _, id := range []string{"late", "later"} {
		w.clock.Advance(time.Minute)
		w.log.events = append(w.log.events, event{ID: id, At: now.Add(-3 * time.Hour), Data: sale{Merchant: "m1", Amount: 1}})
		w.run(3 * time.Second)
	}

	w.restart()
	w.run(time.Second)
	if err := w.job.Correct(t.Context(), []total{w.sumTo(2)}); err != nil {
		t.Fatal(err)
	}
	w.run(3 * time.Second)
	w.want("m1 2026-12-22 USD 2 2")
	w.wantRecounts("m1 2026-12-22 USD 2 2")
}
