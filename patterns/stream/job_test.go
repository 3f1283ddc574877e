package stream_test

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// sale is the event type of these tests.
type sale struct {
	Merchant string
	Amount   int64
	Kind     string
}

type event = stream.Event[sale]

var program = stream.Program[total, sale]{
	Tables: totals,
	Row: func(s sale) (total, error) {
		switch s.Kind {
		case "":
			return total{Merchant: s.Merchant, Day: "2026-12-22", Currency: "USD"}, nil
		case "declined":
			return total{}, stream.ErrIgnored
		}
		return total{}, errors.New("unknown kind")
	},
	Step: func(t total, s sale) total {
		t.Total += s.Amount
		t.Count++
		return t
	},
	Fingerprint: func(s sale) uint32 {
		h := fnv.New32a()
		fmt.Fprint(h, s)
		return h.Sum32()
	},
}

// topic is a log whose positions are event indexes.
type topic struct {
	events    []event
	confirmed int
}

// reader is one process's cursor in a topic.
type reader struct {
	*topic
	at int
}

func (l *reader) Seek(_ context.Context, at stream.Position) error {
	l.at, _ = strconv.Atoi(string(at))
	if l.at < l.confirmed {
		return errors.New("seek before the confirmed position")
	}
	return nil
}

func (l *reader) Read(_ context.Context, limit int) ([]event, stream.Position, error) {
	from := l.at
	l.at = min(len(l.events), from+limit)
	return l.events[from:l.at], stream.Position(strconv.Itoa(l.at)), nil
}

func (l *reader) Confirm(_ context.Context, at stream.Position) error {
	n, _ := strconv.Atoi(string(at))
	l.confirmed = max(l.confirmed, n)
	return nil
}

// fixture is a job with its log and its clock.
type fixture struct {
	*testing.T
	db       store.DB
	log      *topic
	clock    *clocktest.Clock
	config   stream.Config
	program  stream.Program[total, sale]
	job      *stream.Job[total, sale]
	observed map[string]int
}

func newFixture(t *testing.T) *fixture {
	w := &fixture{
		T:        t,
		db:       memory.New(),
		log:      &topic{},
		clock:    clocktest.New(now),
		program:  program,
		observed: map[string]int{},
	}
	w.config = stream.Config{Job: "totals", Clock: w.clock, Observe: func(what, _ string) { w.observed[what]++ }}
	w.restart()
	return w
}

// restart simulates a crash and starts a process that does not wait for the lease.
func (w *fixture) restart() {
	w.Helper()
	w.config.SingleProcess = true
	w.start()
}

func (w *fixture) start() {
	w.Helper()
	var err error
	if w.job, err = stream.New(w.db, &reader{topic: w.log}, w.program, w.config); err != nil {
		w.Fatal(err)
	}
}

// sold appends an event with the current time.
func (w *fixture) sold(id, merchant string, amount int64) {
	w.log.events = append(w.log.events, event{ID: id, At: w.clock.Now(), Data: sale{Merchant: merchant, Amount: amount}})
}

// run calls RunOnce every 100 ms for the duration d.
func (w *fixture) run(d time.Duration) {
	w.Helper()
	for end := w.clock.Now().Add(d); w.clock.Now().Before(end); w.clock.Advance(100 * time.Millisecond) {
		if _, err := w.job.RunOnce(w.Context()); err != nil {
			w.Fatal(err)
		}
	}
}

func (w *fixture) want(rows ...string) {
	w.Helper()
	if got := (table{w.T, w.db}).Rows(); !slices.Equal(got, rows) {
		w.Errorf("got %q, want %q", got, rows)
	}
}

func (w *fixture) wantObserved(what string, n int) {
	w.Helper()
	if w.observed[what] != n {
		w.Errorf("%s: got %d, want %d", what, w.observed[what], n)
	}
}

func TestJob_DeduplicatesAcrossCrashes(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 3000)
	w.sold("e1", "m1", 3000)
	w.run(time.Second)
	w.want("m1 2026-12-22 USD 3000 1")
	w.restart() // before any checkpoint
	w.run(10 * time.Second)
	w.log.events = append(w.log.events, w.log.events[0])
	w.restart()
	w.run(10 * time.Second)
	w.log.events = append(w.log.events, w.log.events[0])
	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3000 1")
}

// The new version of the program ignores declined payments.
func TestJob_RestoreRollsBackOldProgramResults(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.program.Row = func(s sale) (total, error) { s.Kind = ""; return program.Row(s) }
	w.restart()
	w.sold("opening", "m1", 12_000)
	w.run(time.Second) // the first step also checkpoints
	w.sold("pay_7", "m1", 3000)
	w.log.events = append(w.log.events, event{ID: "pay_8", At: w.clock.Now(), Data: sale{"m2", 500, "declined"}})
	w.run(time.Second)
	w.want("m1 2026-12-22 USD 15000 2", "m2 2026-12-22 USD 500 1")
	w.program = program
	w.restart()
	w.run(time.Second)
	w.want("m1 2026-12-22 USD 15000 2")
}

func TestJob_LateEventMarksRecount(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	early, edge := w.log.events[0], event{ID: "edge", At: now.Add(time.Microsecond), Data: sale{Merchant: "m1", Amount: 10}}
	w.clock.Advance(2 * time.Hour)
	w.sold("e2", "m1", 2)
	w.run(10 * time.Second)
	early.ID = "late"
	w.log.events = append(w.log.events, early, edge)
	w.restart() // the watermark is in the checkpoint
	w.run(10 * time.Second)
	w.wantObserved(stream.ObservedLate, 1)
	if err := w.job.Correct(t.Context(), []total{{"m1", "2026-12-22", "USD", 13, 3}}); err != nil { // misses the late event
		t.Fatal(err)
	}

	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 13 3")
	w.wantRecounts("m1 2026-12-22 USD 13 3")
	early.ID = "later"
	w.log.events = append(w.log.events, early)
	w.run(10 * time.Second)
	if err := w.job.Correct(t.Context(), []total{{"m1", "2026-12-22", "USD", 13, 3}}); err != nil { // misses the second late event
		t.Fatal(err)
	}

	w.run(10 * time.Second)
	w.wantRecounts("m1 2026-12-22 USD 13 3")
	if err := w.job.Correct(t.Context(), []total{{"m1", "2026-12-22", "USD", 14, 4}}); err != nil {
		t.Fatal(err)
	}

	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 14 4")
	w.wantRecounts()
}

func (w *fixture) wantRecounts(rows ...string) {
	w.Helper()
	w.clock.Advance(time.Minute) // index lag
	list, err := w.job.Recounts(w.Context(), 10)
	if got := fmt.Sprint(list); err != nil || got != fmt.Sprint(rows) {
		w.Errorf("got %v, %v, want %v", got, err, rows)
	}
}

func TestJob_CorrectRepublishesLostResult(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 3000)
	w.run(10 * time.Second)

	results := totals.Schemas()[0]
	if err := errors.Join(
		store.Empty(t.Context(), w.db, []*store.Schema{results}),
		w.job.Correct(t.Context(), []total{{"m1", "2026-12-22", "USD", 3000, 1}}),
	); err != nil {
		t.Fatal(err)
	}
	w.want()

	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3000 1")
}

// unreadable is a database whose reads fail while down is set.
type unreadable struct {
	store.DB
	down bool
}

func (db *unreadable) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if db.down {
		return nil, store.Unavailable(errors.New("connection reset"))
	}
	return db.DB.Read(ctx, keys...)
}

func TestJob_FailedCorrectKeepsTheTotals(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 3000)
	w.run(10 * time.Second)

	// The new process has not loaded the row when Correct fails.
	db := &unreadable{DB: w.db}
	w.db = db
	w.restart()
	w.run(time.Second)

	db.down = true
	if err := w.job.Correct(t.Context(), []total{{"m1", "2026-12-22", "USD", 3000, 1}}); err == nil {
		t.Fatal("Correct has succeeded without its database")
	}
	db.down = false

	w.sold("e2", "m1", 500)
	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3500 2")
}

func TestJob_ReusedIDMarksRecount(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 3000)
	w.clock.Advance(time.Minute)
	w.sold("e1", "m1", 3500)
	w.sold("e1", "m2", 3000)
	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3000 1")
	w.wantObserved(stream.ObservedReused, 2)
	w.wantRecounts("m1 2026-12-22 USD 3000 1", "m2 2026-12-22 USD 0 0")
}

func TestJob_FutureEventDoesNotAdvanceWatermark(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.log.events = append(w.log.events, event{ID: "e0", At: now.Add(24 * time.Hour), Data: sale{Merchant: "m1", Amount: 1}})
	w.run(10 * time.Second)
	w.sold("e1", "m1", 2)
	w.restart()
	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3 2")
	w.wantObserved(stream.ObservedLate, 0)
}

func TestJob_DeadLettersAndRedrivesEvents(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	w.log.events = append(w.log.events, event{ID: "new", At: w.clock.Now(), Data: sale{"m1", 10, "tip"}}, event{ID: "new", At: w.clock.Now(), Data: sale{"m1", 10, "tip"}})
	w.sold("e2", "m1", 2)
	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3 2")
	w.wantObserved(stream.ObservedDeadLetter, 1)
	w.clock.Advance(3 * time.Hour)
	w.sold("e3", "m2", 1)
	w.run(10 * time.Second)
	w.restart() // the same program
	w.run(10 * time.Second)
	w.want("m1 2026-12-22 USD 3 2", "m2 2026-12-22 USD 1 1")
	w.program.Row = func(s sale) (total, error) { s.Kind = ""; return program.Row(s) }
	for range 2 {
		w.restart()
		w.run(10 * time.Second)
		w.want("m1 2026-12-22 USD 13 3", "m2 2026-12-22 USD 1 1")
	}
}

// writeLimitDB limits transactions to 100 rows, like DynamoDB.
type writeLimitDB struct{ store.DB }

func (s writeLimitDB) Update(ctx context.Context, op store.Op) error {
	if len(op.Reads) > 100 {
		return store.TooLarge("100 rows at most")
	}
	return s.DB.Update(ctx, op)
}

func TestJob_RedrivesInBatches(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.db = writeLimitDB{w.db}
	w.restart()
	for i := range 150 {
		w.log.events = append(w.log.events, event{ID: fmt.Sprint("e", i), At: w.clock.Now(), Data: sale{"m1", 1, "tip"}})
		if i%50 == 49 {
			w.run(3 * time.Second)
		}
	}

	w.program.Row = func(s sale) (total, error) { s.Kind = ""; return program.Row(s) }
	w.restart()
	w.run(3 * time.Second)
	w.want("m1 2026-12-22 USD 150 150")
}

func TestJob_WaitsForLeaseAndFencesOldOwner(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.config.SingleProcess = false
	w.start()
	w.sold("e1", "m1", 1)
	w.run(time.Second)
	first := w.job
	w.start()
	other := w.job
	if n, err := other.RunOnce(t.Context()); n != 0 || err != nil {
		t.Errorf("got %d, %v, want 0, nil while the lease is held", n, err)
	}

	w.clock.Advance(time.Minute)
	if n, err := other.RunOnce(t.Context()); n != 0 || err != nil { // e1 is already checkpointed
		t.Errorf("got %d, %v, want it to take over", n, err)
	}

	w.sold("e2", "m1", 2)
	if _, err := first.RunOnce(t.Context()); !stream.Replaced(err) {
		t.Errorf("got %v, want a Replaced error", err)
	}

	w.want("m1 2026-12-22 USD 1 1")
	if n, err := first.RunOnce(t.Context()); n != 0 || err != nil {
		t.Errorf("got %d, %v, want it to wait", n, err)
	}
	if err := other.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	w.job = first // Close released the lease
	w.run(time.Second)
	w.want("m1 2026-12-22 USD 3 2")
}

func TestJob_LeaseFromFastClockExpires(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.config.SingleProcess = false
	w.config.Clock = clocktest.New(now.Add(24 * time.Hour))
	w.start()
	w.run(time.Second)
	w.config.Clock = w.clock
	w.start() // the first process has crashed
	w.sold("e1", "m1", 1)
	w.run(5 * time.Second)
	w.want()
	w.run(5 * time.Second)
	w.want("m1 2026-12-22 USD 1 1")
}

// slow delays each listing of event IDs.
type slow struct {
	store.DB
	wait func()
}

func (s slow) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if l.Table.Name == "stream_ids" {
		s.wait()
	}
	return s.DB.List(ctx, l)
}

func TestJob_RenewsLeaseDuringSlowStart(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	for i := range 120 { // one ID chunk per checkpoint
		w.sold(fmt.Sprint("e", i), "m1", 1)
		w.run(100 * time.Millisecond)
		if err := w.job.Save(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	if err := w.job.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	w.config.SingleProcess = false
	w.start()
	other := w.job
	w.db = slow{w.db, func() {
		w.clock.Advance(4 * time.Second)
		if _, err := other.RunOnce(t.Context()); err != nil || other.Running() {
			t.Errorf("got %v, %v, want the other process to wait", other.Running(), err)
		}
	}}

	w.start()
	w.run(time.Second)
	if !w.job.Running() {
		t.Error("the slow process lost the job")
	}
}
