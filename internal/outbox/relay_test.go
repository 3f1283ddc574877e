package outbox_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var (
	start    = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	errReset = errors.New("the connection is gone")
	tooLarge = retrytype.Reject(retrytype.CodePermanent, "the message is too large", nil)
)

// zero makes no jitter: every wait is half of its backoff.
type zero struct{}

func (z *zero) Uint64() uint64 { return 0 }

// fixture is an outbox with a scripted queue.
type fixture struct {
	t       *testing.T
	clock   *clocktest.Clock
	store   *faulty
	records outbox.Records
	queue   publisher
	// IDs of the successful sends, and of all attempts.
	sent, tried []string
	seen        map[string]int

	mu sync.Mutex // guards the writes to sent and tried, because the relay sends several groups concurrently
}

// publisher returns the result of a send.
type publisher func(ctx context.Context, m queue.Message) error

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	b := &fixture{t: t, clock: clocktest.New(start), seen: map[string]int{}}
	m := memory.New()
	b.store = &faulty{DB: m, memory: m}
	b.records = outbox.In(b.store, "shop")
	return b
}

func (b *fixture) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return b.sendOne(ctx, m) })
}

func (b *fixture) sendOne(ctx context.Context, m queue.Message) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	installation := b.store.memory.ID()
	m.ID, m.Group = strings.TrimPrefix(m.ID, string(installation)+":"), strings.TrimPrefix(m.Group, string(installation)+":")
	b.mu.Lock()
	b.tried = append(b.tried, m.ID)
	b.mu.Unlock()

	if b.queue != nil {
		if err := b.queue(ctx, m); err != nil {
			return err
		}
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.sent = append(b.sent, m.ID)
	return nil
}

func (b *fixture) relay(c outbox.Config) *outbox.Relay {
	b.t.Helper()
	c.Clock, c.Lease, c.Policy = inOrder{b.clock}, cmp.Or(c.Lease, 15*time.Second), cmp.Or(c.Policy, new(poison.Policy))
	c.Switch = &scheduler.PauseSwitch{Scheduler: &scheduler.Scheduler{DB: b.store.memory, Clock: b.clock}}
	if c.Rand == nil {
		c.Rand = &counter{n: uint64(len(b.seen))}
	}
	c.Observe = func(what string, _ core.Event) { b.seen[what]++ }
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	b.seen["relays"]++
	return outbox.NewRelay(b.records, b.Send, c)
}

func maxAttempts(n int) outbox.Config { return outbox.Config{Policy: &poison.Policy{MaxAttempts: n}} }

// failing returns the events that wait for a retry.
func (b *fixture) failing() (entries []scheduler.Entry) {
	b.t.Helper()
	pause := &scheduler.PauseSwitch{Scheduler: &scheduler.Scheduler{DB: b.store.memory, Clock: b.clock}}
	err := b.records.Work(pause, nil).Each(b.t.Context(), scheduler.Retrying, func(e scheduler.Entry) bool {
		entries = append(entries, e)
		return true
	})
	if err != nil {
		b.t.Fatal(err)
	}
	return entries
}

// counter produces distinct tokens and almost no jitter.
type counter struct{ n uint64 }

func (c *counter) Uint64() uint64 {
	c.n++
	return c.n
}

func (b *fixture) insert(group string, ids ...string) {
	b.t.Helper()
	err := b.store.memory.Transact(context.Background(), store.TxOptions{}, func(_ context.Context, tx store.DB) error {
		for _, id := range ids {
			if err := outbox.In(tx, "shop").Publish(context.Background(), start, core.Event{ID: id, Type: "payment.succeeded", Group: group, Body: []byte("{}"), At: b.clock.Now()}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *fixture) run(r *outbox.Relay, want int) {
	b.t.Helper()
	if got, err := b.turn(context.Background(), r); got != want || err != nil {
		b.t.Errorf("RunOnce: got %d, %v, want %d", got, err, want)
	}
}

func (b *fixture) wantStats(waiting, deadLetters int64) {
	b.t.Helper()
	got, err := b.records.Stats(context.Background())
	if err != nil || got.Waiting != waiting || got.DeadLetters != deadLetters {
		b.t.Errorf("got %d waiting, %d dead-lettered, %v, want %d and %d", got.Waiting, got.DeadLetters, err, waiting, deadLetters)
	}
}

func (b *fixture) wantSent(want ...string) {
	b.t.Helper()
	if !slices.Equal(b.sent, want) {
		b.t.Errorf("got sent %v, want %v", b.sent, want)
	}
}

// wantSentSorted ignores the order, which is unspecified between groups.
func (b *fixture) wantSentSorted(want ...string) {
	b.t.Helper()
	slices.Sort(b.sent)
	b.wantSent(want...)
}

// faulty counts the writes that finish a batch, and injects failures.
type faulty struct {
	store.DB
	memory    *memory.Store
	finishes  int
	finishErr error
	claim     func(ctx context.Context) error
}

func (f *faulty) Update(ctx context.Context, op store.Op) error {
	if op.Name == "outbox.claim" && f.claim != nil {
		return f.claim(ctx)
	}
	if op.Name == "outbox.finish" {
		if f.finishes++; f.finishErr != nil {
			return f.finishErr
		}
	}
	return f.DB.Update(ctx, op)
}

func ids(from, to int) []string {
	var out []string
	for n := from; n <= to; n++ {
		out = append(out, fmt.Sprint("e", n))
	}
	return out
}

func group(m queue.Message) string { return m.Group }

func TestRelay_TwoRelaysKeepOrder(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", ids(1, 100)...)
	b.insert("m2", "f1")
	one, two := b.relay(outbox.Config{}), b.relay(outbox.Config{})
	failures := 0
	var m1 []string
	nested := false
	b.queue = func(_ context.Context, m queue.Message) error {
		if !nested { // the other relay runs while this one sends
			nested = true
			_, _ = b.turn(context.Background(), two)
			nested = false
		}
		if m.ID == "e1" {
			if failures++; failures <= 3 {
				return errReset
			}
		}
		if group(m) == "m1" {
			m1 = append(m1, m.ID)
		}
		return nil
	}
	_, _ = b.turn(context.Background(), one)
	_, _ = b.turn(context.Background(), two)
	b.wantSent("f1") // m2 is not blocked
	for range 100 {
		_, _ = b.turn(context.Background(), one)
		b.clock.Advance(50 * time.Millisecond)
		_, _ = b.turn(context.Background(), two)
	}
	if !slices.Equal(m1, ids(1, 100)) {
		t.Errorf("got %v, want e1 to e100 in order and once", m1)
	}
	if b.seen["failed"] != 3 {
		t.Errorf("got %d failures, want 3", b.seen["failed"])
	}
	b.wantStats(0, 0)
}

func TestRelay_FailureBlocksGroupWithinBatch(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1", "e2", "e3")
	b.insert("m2", "f1")
	r := b.relay(outbox.Config{})
	b.queue = func(_ context.Context, m queue.Message) error {
		if m.ID == "e2" {
			return errReset
		}
		return nil
	}
	if n, err := b.turn(context.Background(), r); n != 2 || !errors.Is(err, errReset) {
		t.Errorf("got %d, %v, want 2 and the failure", n, err)
	}
	b.wantSent("e1", "f1")
	if got := b.failing(); len(got) != 1 || !strings.HasPrefix(got[0].ID, "e2/") {
		t.Errorf("got %+v, want e2 deferred and e3 untried", got)
	}
}

func TestRelay_PoisonEventsDoNotBlock(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", ids(1, 10)...) // unsendable
	b.insert("m1", "e11", "e12")
	b.insert("m2", "e13", "e14", "e15")
	broken := map[string]bool{}
	for _, id := range ids(1, 10) {
		broken[id] = true
	}
	b.queue = func(_ context.Context, m queue.Message) error {
		if broken[m.ID] {
			return fmt.Errorf("publish: %w", tooLarge)
		}
		return nil
	}
	r := b.relay(outbox.Config{})
	b.run(r, 15)
	b.wantSentSorted("e11", "e12", "e13", "e14", "e15")
	b.wantStats(0, 10)
	if b.seen["dead_lettered"] != 10 || b.seen["failed"] != 10 {
		t.Errorf("got %v, want 10 dead-lettered", b.seen)
	}
	letters, _ := b.records.DeadLetters(t.Context(), outbox.DeadLetter{}, 10, true)
	for _, p := range letters {
		want := "publish: the message is too large"
		if p.Reason != want || !broken[p.ID] {
			t.Errorf("got %+v, want reason %q", p, want)
		}
	}
	b.insert("m1", "e16")
	delete(broken, "e1")
	if ok, err := b.records.Redrive(t.Context(), "e1"); !ok || err != nil {
		t.Fatalf("Redrive: got %v, %v", ok, err)
	}
	b.run(r, 2)
	b.wantSent("e11", "e12", "e13", "e14", "e15", "e1", "e16")
	b.run(r, 0)
	b.wantStats(0, 9)
}

func TestRelay_KeepsEventUntilAcknowledged(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1")
	r := b.relay(outbox.Config{})
	b.queue = func(context.Context, queue.Message) error { // the broker takes it and fails by callback
		b.clock.Advance(time.Second)
		return errReset
	}
	for range 3 {
		if n, err := b.turn(context.Background(), r); n != 0 || !errors.Is(err, errReset) {
			t.Errorf("got %d, %v, want the failure", n, err)
		}
		b.wantStats(1, 0)
		b.clock.Advance(time.Minute)
	}
	b.queue = nil
	b.run(r, 1)
	b.wantSent("e1")
	b.wantStats(0, 0)
}

func TestRelay_ExpiredLeaseIsFenced(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1", "e2")
	late, successor := b.relay(outbox.Config{}), b.relay(outbox.Config{})
	b.queue = func(context.Context, queue.Message) error {
		b.queue = nil
		b.clock.Advance(16 * time.Second) // pauses past the lease
		b.run(successor, 2)
		b.insert("m1", "e3")
		return nil
	}
	if n, err := b.turn(context.Background(), late); n != 0 || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %d, %v, want nothing done", n, err)
	}
	b.wantSent("e1", "e2", "e1") // the late copy carries the stored id
	if b.seen["fenced"] != 1 {
		t.Errorf("got %v, want fenced once", b.seen)
	}
	b.wantStats(1, 0) // e3, and e1 did not come back
}

func TestRelay_FencedDoesNotDeadLetter(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1", "e2")
	b.queue = func(context.Context, queue.Message) error {
		b.queue = nil
		b.clock.Advance(16 * time.Second) // pauses past the lease
		b.run(b.relay(outbox.Config{}), 2)
		return tooLarge
	}
	b.run(b.relay(outbox.Config{}), 0)
	if b.seen["dead_lettered"] != 0 {
		t.Errorf("got %v, want none dead-lettered", b.seen)
	}
}

func TestRelay_FinishesBatchInOneWrite(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1", "e2")
	b.insert("m2", "f1", "f2")
	b.insert("m3", "g1", "g2")
	b.insert("m1", "e3")
	b.queue = func(_ context.Context, m queue.Message) error {
		if b.store.finishes > 0 {
			t.Errorf("%s is sent after a delete", m.ID)
		}
		switch m.ID {
		case "f1":
			return errReset
		case "g1":
			return tooLarge
		}
		return nil
	}
	if n, err := b.turn(context.Background(), b.relay(outbox.Config{})); n != 5 || !errors.Is(err, errReset) {
		t.Errorf("got %d, %v, want 4 sent and deleted, 1 dead-lettered, and the failure", n, err)
	}
	b.wantSentSorted("e1", "e2", "e3", "g2")
	if got := b.store.finishes; got != 1 {
		t.Errorf("got %d writes, want one per batch", got)
	}
	b.wantStats(2, 1)
}

func TestRelay_ResendsWithSameIDs(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1", "e2")
	r := b.relay(outbox.Config{})
	b.store.finishErr = errReset
	if n, err := b.turn(context.Background(), r); n != 0 || !errors.Is(err, errReset) {
		t.Errorf("got %d, %v, want the failure", n, err)
	}
	b.wantSent("e1", "e2")
	b.store.finishErr = nil
	b.insert("m1", "e3")
	b.run(r, 0) // until the lease is over
	b.clock.Advance(15*time.Second + time.Microsecond)
	b.run(r, 3)
	b.wantSent("e1", "e2", "e1", "e2", "e3")
}

func TestRelay_ClaimTimesOut(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1")
	b.store.claim = func(ctx context.Context) error { return b.clock.Sleep(ctx, time.Hour) }
	_, err := b.turn(context.Background(), b.relay(outbox.Config{Lease: 6 * time.Second}))
	if !errors.Is(err, context.DeadlineExceeded) || !b.clock.Now().Equal(start.Add(2*time.Second)) {
		t.Errorf("got %v at %v, want the timeout after 2 s", err, b.clock.Now())
	}
}

func TestRelay_UnknownOutcomeIsNotPermanent(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1")
	r := b.relay(outbox.Config{})
	b.queue = func(context.Context, queue.Message) error {
		return &retrytype.Error{Outcome: retrytype.Unknown, Code: retrytype.CodePermanent}
	}
	_, _ = b.turn(context.Background(), r)
	b.wantStats(1, 0)
}

func TestRelay_StopsBeforeLeaseEnds(t *testing.T) {
	b := newFixture(t)
	for _, id := range ids(1, 6) {
		b.insert(id, id)
	}
	r := b.relay(outbox.Config{})
	b.fails(r, "", time.Second) // retries are sent separately
	b.queue = func(context.Context, queue.Message) error {
		b.clock.Advance(5 * time.Second)
		return nil
	}
	b.run(r, 3) // at 0, 5 and 10; at 15 a send could outlive the lease
	rows, err := b.records.Claim(context.Background(), outbox.ClaimParams{Relay: "another", Now: b.clock.Now(), Until: b.clock.Now().Add(time.Minute), Limit: 9})
	if err != nil || len(rows) != 3 {
		t.Fatalf("got %v, %v, want the other 3 free immediately", rows, err)
	}
	for _, row := range rows {
		if row.Attempts != 2 {
			t.Errorf("%s: got %d attempts, want 2: the skipped attempt does not count", row.ID, row.Attempts)
		}
	}
}

func TestRelay_RecordsBatchAfterCancel(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1", "e2")
	b.insert("m2", "f1")
	r := b.relay(outbox.Config{})
	ctx, stop := context.WithCancel(context.Background())
	b.queue = func(context.Context, queue.Message) error {
		stop()
		return nil
	}
	if n, err := b.turn(ctx, r); n != 1 || err != nil {
		t.Errorf("got %d, %v, want e1 sent and deleted", n, err)
	}
	b.queue = nil
	b.run(b.relay(outbox.Config{}), 2) // the remaining events were released
	b.wantSent("e1", "e2", "f1")
}
