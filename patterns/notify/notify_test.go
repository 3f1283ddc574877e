package notify_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var (
	start         = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	key           = notify.Key{EventID: "ev_7", Channel: "push"}
	errNoResponse = errors.New("no response from the provider")
)

// provider is a scripted push provider that records accepted notifications.
type provider struct {
	accepted []push.Notification
	err      error
	// calls counts calls to Send. errFor holds errors for individual recipients.
	calls  int
	errFor map[string]error
	// during runs in the middle of a send.
	during func()
}

func (p *provider) Send(ctx context.Context, n push.Notification) error {
	_, n.ReplaceID, _ = retrytype.CutInstallation(n.ReplaceID)
	p.calls++
	if p.during != nil {
		p.during()
	}

	err := cmp.Or(p.errFor[n.To], p.err)
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err == nil {
		p.accepted = append(p.accepted, n)
	}
	return err
}

// faultyDB returns the configured errors from the notifier's reads and writes.
type faultyDB struct {
	store.DB
	readErr, markErr, failErr, claimErr error
}

func (db *faultyDB) Update(ctx context.Context, op store.Op) error {
	errs := map[string]error{"notification.sent": db.markErr, "notification.fail": db.failErr, "notification.claim": db.claimErr}
	if err := errs[op.Name]; err != nil {
		return err
	}
	return db.DB.Update(ctx, op)
}

func (db *faultyDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if db.readErr != nil {
		return nil, db.readErr
	}
	return db.DB.Read(ctx, keys...)
}

func newClient(t *testing.T, db store.DB, config retryproof.Config) *retryproof.Client[*store.Tx] {
	t.Helper()
	config.Service, config.Logger = "test", slog.New(slog.DiscardHandler)
	client, err := retryproof.New(store.Portable(db), config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// process is a notifier and its client.
type process struct {
	*notify.Notifier[*store.Tx]
	client *retryproof.Client[*store.Tx]
}

func newNotifier(t *testing.T, client *retryproof.Client[*store.Tx], channel string, to notify.Sender, config notify.Config) process {
	t.Helper()
	n, err := notify.New(client, channel, to, config)
	if err != nil {
		t.Fatal(err)
	}
	return process{n, client}
}

func (p process) add(ctx context.Context, rec notify.Record) error {
	return p.client.Transact(ctx, func(ctx context.Context, tx *store.Tx) error { return p.Add(ctx, tx, rec) })
}

func (p process) RunOnce(ctx context.Context) (int, error) { return p.task(ctx, "notify:push") }

func (p process) task(ctx context.Context, name string) (int, error) {
	tasks := p.client.Tasks()
	return tasks[slices.IndexFunc(tasks, func(t retryproof.Task) bool { return t.Name == name })].RunOnce(ctx)
}

type fixture struct {
	memory   *memory.Store
	store    *faultyDB
	provider *provider
	notifier process
	clock    *clocktest.Clock
	seen     []string
}

// newFixture returns a fixture with one PENDING notification for ev_7.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	t.Parallel()
	m := memory.New()
	b := &fixture{
		memory:   m,
		store:    &faultyDB{DB: m},
		provider: &provider{},
		clock:    clocktest.New(start.Add(time.Minute)),
	}

	b.notifier = b.process(t)
	b.add(t, "ev_7", "u1")
	return b
}

// process returns a notifier that represents another process.
func (b *fixture) process(t *testing.T) process {
	t.Helper()
	client := newClient(t, b.store, retryproof.Config{Clock: b.clock, Rand: half{}, Observer: b})
	return newNotifier(t, client, "push", b.provider, notify.Config{})
}

func (b *fixture) Observe(o retryproof.Observation) { b.seen = append(b.seen, o.Event) }

// half always returns the middle of the range, so a jittered delay is 75% of its maximum.
type half struct{}

func (half) Uint64() uint64 { return 1 << 63 }

// add inserts a notification created at start.
func (b *fixture) add(t *testing.T, event, to string) {
	t.Helper()
	rec := notify.Record{
		Key:       notify.Key{EventID: event, Channel: "push"},
		ReplaceID: "pay_7",
		To:        to,
		Title:     "Paid",
		Body:      "$30.00",
		CreatedAt: start,
	}
	if err := b.notifier.add(t.Context(), rec); err != nil {
		t.Fatal(err)
	}
}

func (b *fixture) finish(t *testing.T, event string) {
	t.Helper()
	if err := b.notifier.Finish(context.Background(), notify.Key{EventID: event}); err != nil {
		t.Errorf("finish %s: got %v, want nil", event, err)
	}
}

func (b *fixture) runs(t *testing.T, n process, want int) {
	t.Helper()
	if got, err := n.RunOnce(context.Background()); got != want || err != nil {
		t.Errorf("got %d, %v, want %d done", got, err, want)
	}
}

func (b *fixture) want(t *testing.T, state notify.State, sends int) {
	t.Helper()
	got, err := notify.In(b.memory).Get(context.Background(), key)
	if err != nil || got.State != state || got.Attempts != sends {
		t.Errorf("got %+v, %v, want %s with %d sends", got, err, state, sends)
	}
}

func TestFinish_SendsOnce(t *testing.T) {
	b := newFixture(t)
	for range 3 {
		if err := b.notifier.Finish(context.Background(), key); err != nil {
			t.Fatal(err)
		}
	}

	want := []push.Notification{
		{ID: b.memory.ID().Name("ev_7"), To: "u1", ReplaceID: "pay_7", Title: "Paid", Body: "$30.00"},
	}
	if !slices.Equal(b.provider.accepted, want) {
		t.Errorf("got %v, want %v", b.provider.accepted, want)
	}

	b.want(t, notify.Sent, 1)
	if got, _ := notify.In(b.memory).Get(context.Background(), key); !got.SentAt.Equal(b.clock.Now()) {
		t.Errorf("sent at %v, want %v", got.SentAt, b.clock.Now())
	}
	if want := []string{"sent", "skipped", "skipped"}; !slices.Equal(b.seen, want) {
		t.Errorf("got %v, want %v", b.seen, want)
	}
}

func TestFinish_StoreErrorAfterSendIsUnknown(t *testing.T) {
	b := newFixture(t)
	b.store.markErr = retrytype.Reject(retrytype.CodeUnavailable, "store unavailable", nil)

	err := b.notifier.Finish(t.Context(), key)
	if got := retrytype.OutcomeOf(err); got != retrytype.Unknown {
		t.Errorf("got %v (%v), want Unknown", got, err)
	}
}

func TestFinish_ResendsWithSameReplaceID(t *testing.T) {
	b := newFixture(t)
	b.store.markErr = errNoResponse
	if err := b.notifier.Finish(context.Background(), key); !errors.Is(err, errNoResponse) {
		t.Errorf("got %v, want %v so that the event is redelivered", err, errNoResponse)
	}

	b.want(t, notify.Pending, 0)
	b.store.markErr = nil
	if err := b.notifier.Finish(context.Background(), key); err != nil {
		t.Fatal(err)
	}
	if got := b.provider.accepted; len(got) != 2 || got[0] != got[1] || got[1].ReplaceID != "pay_7" {
		t.Errorf("got %v, want two identical notifications", got)
	}
	b.want(t, notify.Sent, 1)
}

func TestFinish_IgnoresEventWithoutNotification(t *testing.T) {
	b := newFixture(t)
	if err := b.notifier.Finish(context.Background(), notify.Key{EventID: "ev_8"}); err != nil {
		t.Errorf("got %v, want nil", err)
	}
	other := newNotifier(t, newClient(t, b.store, retryproof.Config{}), "mail", b.provider, notify.Config{})
	if err := other.Finish(context.Background(), key); err != nil {
		t.Errorf("another channel: got %v, want nil", err)
	}
	if len(b.provider.accepted) != 0 {
		t.Errorf("got %v, want nothing sent", b.provider.accepted)
	}
}

func TestFinish_ReadErrorSendsNothing(t *testing.T) {
	b := newFixture(t)
	b.store.readErr = errNoResponse
	if err := b.notifier.Finish(context.Background(), key); !errors.Is(err, errNoResponse) ||
		len(b.provider.accepted) != 0 {
		t.Errorf("got %v and %v, want the error and nothing sent", err, b.provider.accepted)
	}
}
