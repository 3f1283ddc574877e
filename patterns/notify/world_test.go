package notify_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var (
	errBusy = retrytype.Reject(retrytype.CodeUnavailable, "503", nil)
	errGone = retrytype.Reject(retrytype.CodePermanent, "410", push.ErrGone)

	// With these two, the provider hangs until the call's timeout.
	errLostReply   = errors.New("the message is accepted")
	errLostRequest = errors.New("the message is not accepted")
)

// provider records the messages that it accepts.
type provider struct {
	// fault decides the fate of a call. Calls are numbered from 1 for each address.
	fault      func(address string, call int) error
	searchDown atomic.Bool

	mu       sync.Mutex
	calls    map[string]int
	accepted []push.Notification
}

// failing returns a provider that fails the first calls for each address.
func failing(calls int, err error) *provider {
	return &provider{fault: func(_ string, call int) error {
		if call <= calls {
			return err
		}
		return nil
	}}
}

func (p *provider) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	err := p.receive(n)
	if errors.Is(err, errLostReply) || errors.Is(err, errLostRequest) {
		<-ctx.Done()
		return push.Receipt{}, ctx.Err()
	}
	return push.Receipt{MessageID: "m-" + n.To}, err
}

func (p *provider) receive(n push.Notification) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.calls == nil {
		p.calls = map[string]int{}
	}
	p.calls[n.To]++

	if p.fault != nil {
		err = p.fault(n.To, p.calls[n.To])
	}
	if err == nil || errors.Is(err, errLostReply) {
		p.accepted = append(p.accepted, n)
	}
	return err
}

func (p *provider) Find(_ context.Context, id string) (push.Receipt, bool, error) {
	if p.searchDown.Load() {
		return push.Receipt{}, false, errBusy
	}
	found := slices.ContainsFunc(p.messages(), func(n push.Notification) bool { return n.ID == id })
	return push.Receipt{}, found, nil
}

func (p *provider) Check(address string) error {
	if address == "malformed" {
		return errors.New("not a token")
	}
	return nil
}

func (p *provider) messages() []push.Notification {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.accepted)
}

// connection is one process's way to the database.
type connection struct {
	store.DB
	cut atomic.Bool
}

func (c *connection) Update(ctx context.Context, op store.Op) error {
	if c.cut.Load() {
		return store.Unavailable(nil)
	}
	return c.DB.Update(ctx, op)
}

// world is a database and the latest process that runs a notifier on it.
type world struct {
	*testing.T
	*notify.Notifier[*store.Tx]
	db     store.DB
	config retryproof.Config
	fence  *region.Fence
	client *retryproof.Client[*store.Tx]
	crash  func() // ends the process, which stores nothing more
}

// simulate runs test in virtual time.
func simulate(t *testing.T, test func(w *world)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(&world{T: t, db: memory.New()}) })
}

// through returns the configuration with c as the only channel, named "p".
func through(c notify.Channel) notify.Config {
	return notify.Config{Channels: map[string]notify.Channel{"p": c}}
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// start starts a process.
func (w *world) start(config notify.Config) {
	w.Helper()
	w.config.Service = cmp.Or(w.config.Service, "shop")
	w.config.Logger = slog.New(slog.DiscardHandler)
	db := &connection{DB: w.db}
	transactor := store.Portable(db)
	if w.fence != nil {
		transactor = region.NewFenced(transactor, *w.fence)
	}
	client, err := retryproof.New(transactor, w.config)
	w.must(err)
	w.Notifier, err = notify.New(client, "push", config)
	w.must(err)

	ctx, cancel := context.WithCancel(w.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(ctx) })
	w.Cleanup(running.Wait)
	synctest.Wait()

	w.client = client
	w.crash = func() {
		db.cut.Store(true)
		cancel()
		running.Wait()
	}
}

// pass lets virtual time pass.
func (w *world) pass(d time.Duration) {
	w.must(clock.System().Sleep(w.Context(), d))
	synctest.Wait()
}

func message(to, event string) notify.Message {
	return notify.Message{Key: notify.Key{To: to, EventID: event}, Title: "Paid"}
}

func (w *world) add(m notify.Message) notify.Key {
	w.Helper()
	w.must(w.client.Transact(w.Context(), func(ctx context.Context, tx *store.Tx) error { return w.Add(ctx, tx, m) }))
	return m.Key
}

func (w *world) register(recipient, device, address string) {
	w.Helper()
	w.must(w.Register(w.Context(), notify.Device{Recipient: recipient, ID: device, Provider: "p", Address: address}))
}

func (w *world) wantState(k notify.Key, want notify.State) *notify.Status {
	w.Helper()
	got, err := w.Get(w.Context(), k)
	if err != nil || got == nil || got.State != want {
		w.Fatalf("%+v: got %+v, %v, want %s", k, got, err, want)
	}
	return got
}

// wantAccepted checks the sorted addresses of the messages that p has accepted.
func (w *world) wantAccepted(p *provider, want ...string) {
	w.Helper()
	var got []string
	for _, n := range p.messages() {
		got = append(got, n.To)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		w.Errorf("got messages to %v, want %v", got, want)
	}
}
