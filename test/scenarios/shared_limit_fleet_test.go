package scenarios

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A fleetWorker is a process with several kinds of work under one limit. Its database takes 2 ms for each
// read or update.
type fleetWorker struct {
	*modelWorker
	kinds []*modelJob
	calls atomic.Int64 // to the database, except for lists
}

// A fleet passes the hints about free places between its workers, as PostgreSQL does.
type fleet struct {
	app   *apptest.App
	model *limitedModel

	mu      sync.Mutex
	workers []*fleetWorker
}

func (f *fleet) offerPlaces(limit string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range f.workers {
		go w.Control().Scheduler.PlacesFreed(limit)
	}
}

func (f *fleet) runWorker(config retryproof.JobConfig, kinds ...string) *fleetWorker {
	a, model := f.app, f.model
	w := &fleetWorker{modelWorker: &modelWorker{App: a.Replica(apptest.SystemClock)}}
	w.Control().Scheduler.OfferPlaces = f.offerPlaces
	w.Database.Intercept = func(_ string, call func() error) error {
		w.calls.Add(1)
		apptest.Elapse(2 * time.Millisecond)
		return call()
	}

	work := func(_ context.Context, d time.Duration) error {
		model.call(d)
		return nil
	}
	for _, name := range kinds {
		job, err := retryproof.DefineJob(w.Client, name, work, config)
		a.Must(err)
		w.kinds = append(w.kinds, job)
	}
	w.Background()

	f.mu.Lock()
	defer f.mu.Unlock()
	f.workers = append(f.workers, w)
	return w
}

func limitedTo(places int) retryproof.JobConfig {
	return retryproof.JobConfig{SharedLimit: retryproof.SharedLimit{Name: "model", Max: places}}
}

func TestSharedLimit_FreedPlaceWakesNoOtherWorker(t *testing.T) {
	t.Parallel()
	withModel(t, func(a *apptest.App, model *limitedModel) {
		f := &fleet{app: a, model: model}
		for range 20 {
			f.runWorker(limitedTo(8), "a", "b", "c", "d")
			a.Pass(50 * time.Millisecond)
		}
		for i := range 220 { // the calls end at different times
			f.workers[0].start(f.workers[0].kinds[i%4], 1, time.Second+time.Duration(i)*time.Millisecond/2)
		}
		a.Pass(3 * time.Second)

		count := func() (queries, calls int64) {
			for _, w := range f.workers {
				queries += w.calls.Load() + w.Database.Lists.Load()
			}
			_, _, finished := model.counts()
			return queries, int64(finished)
		}
		queriesBefore, callsBefore := count()
		a.Pass(20 * time.Second)
		queries, calls := count()

		a.AtMost("queries for each call", (queries-queriesBefore)/(calls-callsBefore), 50)
		a.AtMost("calls that idle places have cost", 152-(calls-callsBefore), 8)
		a.Pass(10 * time.Second)
	})
}

// The worker's own queue is woken for the place first, but no longer has any work.
func TestSharedLimit_UnusedPlaceIsOfferedBeforeThePoll(t *testing.T) {
	t.Parallel()
	withModel(t, func(a *apptest.App, model *limitedModel) {
		f := &fleet{app: a, model: model}
		holder := f.runWorker(limitedTo(2), "import")
		holder.start(holder.kinds[0], 1, 4500*time.Millisecond)
		a.Pass(time.Second)

		other := f.runWorker(limitedTo(2), "summary")
		other.start(other.kinds[0], 2, 10*time.Second)
		a.Pass(time.Second)
		canceled := holder.start(holder.kinds[0], 1, time.Second)
		a.Pass(2400 * time.Millisecond)
		a.Must(holder.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
			return holder.kinds[0].Cancel(ctx, tx, canceled)
		}))

		a.Pass(300 * time.Millisecond)
		running, peak, finished := model.counts()
		apptest.Equal(a, "finished", finished, 1)
		apptest.Equal(a, "calls in progress", running, 2)
		apptest.Equal(a, "most calls in progress", peak, 2)
		a.Pass(time.Minute)
	})
}

// Only the worker with the places scans at each poll.
func TestSharedLimit_WorkWithoutACallOutlivesTheHolder(t *testing.T) {
	t.Parallel()
	withModel(t, func(a *apptest.App, model *limitedModel) {
		holder := runModelWorkers(a, model, 1, 1)[0]
		holder.start(holder.batch, 2, 30*time.Second)
		a.Pass(time.Second)
		other := runModelWorkers(a, model, 1, 1)[0]

		var expiring retrytype.ID
		a.Must(other.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
			started, err := other.batch.Start(ctx, tx, time.Second, retryproof.GiveUpAt(time.Now().Add(3*time.Second)))
			expiring = started.ID
			return err
		}))
		holder.cutOff.Store(true)

		a.Pass(8 * time.Second) // the holder's place lasts 15
		record, err := other.batch.Get(a.Context(), expiring)
		a.Must(err)
		apptest.Equal(a, "state", record.State, retrytype.StateFailed)
		a.Pass(2 * time.Minute)
	})
}

func TestSharedLimit_FillsAsFastAsItsRateAllows(t *testing.T) {
	t.Parallel()
	withModel(t, func(a *apptest.App, model *limitedModel) {
		config := limitedTo(8)
		config.Rate = 10
		f := &fleet{app: a, model: model}
		w := f.runWorker(config, "import")
		w.start(w.kinds[0], 16, 20*time.Second)

		a.Pass(time.Second)
		running, _, _ := model.counts()
		apptest.Equal(a, "calls in progress", running, 8)
		a.Pass(time.Minute)
	})
}
