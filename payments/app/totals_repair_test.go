package app_test

import (
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/totals"
)

// countFor runs the totals job every ten seconds. each runs before every step, if it is not nil.
func (w *world) countFor(d time.Duration, each func()) {
	w.t.Helper()
	for end := w.clock.Now().Add(d); w.clock.Now().Before(end); w.clock.Advance(10 * time.Second) {
		if each != nil {
			each()
		}
		_, _ = w.system.Totals.RunOnce(w.t.Context()) // a step that detects a restore fails, and the next recovers
	}
}

// wantTotalSum checks the sum of m1's totals over the last 30 days.
func (w *world) wantTotalSum(want int64) {
	w.t.Helper()
	var body struct{ Totals []totals.Total }
	got := w.getAsOperator("/merchants/m1/totals")
	if err := json.Unmarshal([]byte(got.body), &body); err != nil {
		w.t.Fatal(err)
	}

	var sum int64
	for _, t := range body.Totals {
		sum += t.Total
	}
	if sum != want {
		w.t.Errorf("got %s, want totals of %d", got.body, want)
	}
}

// externalJob writes the totals table with the same protocol as the Flink job.
type externalJob struct {
	w           *world
	results     *stream.Results[totals.Total]
	checkpoints int64
}

func withExternalTotals(w *world) { w.config.Totals.External = true }

func startExternalJob(w *world) *externalJob {
	j := &externalJob{w: w, results: stream.NewResults(w.store, totals.Program(nil).Tables, totals.JobName)}
	j.check(j.results.Start(w.t.Context(), "run", 0, w.clock.Now()))
	return j
}

func (j *externalJob) check(err error) {
	if err != nil {
		j.w.t.Fatal(err)
	}
}

func (j *externalJob) checkpoint() {
	j.checkpoints++
	_, err := j.results.Barrier(j.w.t.Context(), j.checkpoints, j.w.clock.Now())
	j.check(err)
}

func (j *externalJob) write(total, count int64) {
	row := totals.Total{MerchantID: "m1", Day: start.Format(time.DateOnly), Currency: "USD", Total: total, Count: count}
	j.check(j.results.Write(j.w.t.Context(), []totals.Total{row}, j.w.clock.Now()))
}

func TestTotals_ConvergeAfterRestoreUnderRunningJob(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.countFor(time.Minute, nil)
	restore := w.backUp()

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	w.countFor(time.Minute, nil)
	w.wantTotalSum(3000)

	restore()
	w.compare()
	w.countFor(time.Minute, nil)
	w.wantTotalSum(3000)
}

func TestExternalTotals_ConvergeAfterReplay(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withExternalTotals)
	job := startExternalJob(w)

	// The event never reaches the queue, so the job does not count it.
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.Repair.Replay(t.Context(), start, start.Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	w.countFor(2*time.Minute, job.checkpoint)
	w.wantTotalSum(3000)

	w.moved("pay_2", 7, w.clock.Now())
	job.write(7, 1)
	w.countFor(2*time.Minute, job.checkpoint)
	w.wantTotalSum(3007)

	// Once the job agrees, its totals are served without delay again.
	job.write(3007, 2)
	w.countFor(2*time.Minute, job.checkpoint)
	w.moved("pay_3", 1, w.clock.Now())
	job.write(3008, 3)
	w.wantTotalSum(3008)
}

func TestExternalTotals_ConvergeAfterRestore(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withExternalTotals, withLister)
	job := startExternalJob(w)
	restore := w.backUp()

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	job.write(3000, 1)
	restore()

	w.compare()
	w.countFor(2*time.Minute, job.checkpoint)
	w.wantTotalSum(3000)
}

func TestExternalTotals_StalledJobShowsAsLag(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withExternalTotals)
	job := startExternalJob(w)
	wantLag := func(want bool) {
		t.Helper()
		if since, err := ledger.NewFeed(w.store).Waiting(t.Context()); err != nil || since.IsZero() == want {
			t.Errorf("got postings waiting since %v, %v, want lag: %t", since, err, want)
		}
	}

	w.countFor(time.Minute, job.checkpoint)
	wantLag(false)

	w.countFor(2*time.Minute, nil)
	w.moved("pay_1", 100, w.clock.Now())
	w.countFor(10*time.Minute, nil)
	wantLag(true)

	w.countFor(time.Minute, job.checkpoint)
	wantLag(false)
}

// The checkpoint reaches only the old primary, and the job's next write reaches the new one.
func TestTotals_FailoverAfterCheckpointLosesNoPosting(t *testing.T) {
	t.Parallel()
	var failover func()
	w := newWorld(t, func(w *world) {
		w.deps.DB = faultyDB{DB: w.store, before: func(op string) error {
			if once := failover; op == "ledger.confirm" && once != nil {
				failover = nil
				once()
			}
			return nil
		}}
	})
	w.countFor(time.Minute, nil)

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	failover = w.backUp()

	w.countFor(time.Minute, nil)
	w.wantTotalSum(3000)
	if failover != nil {
		t.Error("the job never confirmed the posting")
	}
}
