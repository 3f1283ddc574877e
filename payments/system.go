package payments

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/queue"
)

// System is the composed payments system of one process. Any number of processes
// may run on the same stores and queue.
type System struct {
	deps      Deps
	config    Config
	handler   http.Handler
	relays    []*outbox.Relay
	consumer  *inbox.Consumer
	notifier  *notify.Notifier
	charges   movement
	refunds   movement
	readiness readiness
	sightings sightings
	delivered atomic.Pointer[delivered]
	totals    *stream.Job[Total, Movement]
	// recountedAt is when TotalsOnce last looked for days to recount.
	recountedAt time.Time
	// refusedAt is when it was last logged that somebody was not let in, in nanoseconds since 1970.
	refusedAt atomic.Int64
	// largeMessages counts webhooks that are being read and are not small.
	largeMessages atomic.Int32
	// replayed is up to where ReplayOnce has looked, in microseconds since 1970.
	replayed atomic.Int64
}

// New composes the system, or returns everything that is wrong at once.
func New(deps Deps, config Config) (*System, error) {
	if err := errors.Join(deps.validate(), config.Validate()); err != nil {
		return nil, err
	}
	s := &System{deps: deps.withDefaults(), config: config.withDefaults()}
	if err := errors.Join(s.composeCharges(), s.composeRefunds(), s.composeLoops(), s.composeTotals()); err != nil {
		return nil, err
	}
	s.handler = s.routes()
	return s, nil
}

func (s *System) composeLoops() error {
	var err error
	for range s.config.Relays {
		settings := s.config.relay()
		settings.Clock, settings.Rand, settings.Observe = s.deps.Clock, s.deps.Rand, s.sawRelay
		r, err := outbox.NewRelay(s.deps.Store.Outbox, tracedQueue{s.deps.Queue, s.deps.Tracer}, settings)
		if err != nil {
			return err
		}
		s.relays = append(s.relays, r)
	}
	s.notifier = notify.New(s.deps.Store.Notify, channelPush, s.sender(), notify.Config{
		Clock: s.deps.Clock, Rand: s.deps.Rand, Observe: s.sawIntent, Outdated: s.outdated})
	s.consumer, err = inbox.NewConsumer(ownMessages{s.deps.Queue, s.deps.Store.Identity}, s.deps.Store.Inbox, s.apply, inbox.Config{
		Clock: s.deps.Clock, Observe: s.sawDelivery, Around: s.aroundMessage, Parked: s.deps.Store.ParkedMessages, Consumer: consumerCredit, Log: s.deps.Log,
		After: func(ctx context.Context, d queue.Delivery) error { return s.notifier.Finish(ctx, d.ID) },
	})
	return err
}

// Handler serves the API.
func (s *System) Handler() http.Handler { return s.handler }

// RelayOnce publishes one batch of a relay, numbered from 0. Like WorkOnce,
// NotifyOnce, ResolveOnce and PruneOnce it is a step behind Loops, for whoever runs them by
// other means than worker.Run.
func (s *System) RelayOnce(ctx context.Context, relay int) (int, error) {
	return s.relays[relay].RunOnce(ctx)
}

// WorkOnce receives and applies one message.
func (s *System) WorkOnce(ctx context.Context) (int, error) { return s.consumer.RunOnce(ctx) }

// NotifyOnce sends a batch of the notifications that are due: those that failed before,
// and those that nobody has sent although their message is gone.
func (s *System) NotifyOnce(ctx context.Context) (int, error) { return s.notifier.RunOnce(ctx) }

// ResolveOnce asks about what is due: payments, then refunds.
func (s *System) ResolveOnce(ctx context.Context) (int, error) {
	payments, err := s.charges.resolver.RunOnce(ctx)
	refunds, refundErr := s.refunds.resolver.RunOnce(ctx)
	return payments + refunds, errors.Join(err, refundErr)
}

// PruneOnce deletes a batch of what has expired.
func (s *System) PruneOnce(ctx context.Context) (int, error) {
	return s.deps.Store.Prune(ctx, s.deps.Clock.Now(), map[string]time.Duration{
		inbox.Tables()[0].Name: s.config.InboxRetention, notify.Tables()[0].Name: s.config.HistoryRetention, hopCounts.Name: s.config.HistoryRetention})
}

// Loops are the system's loops, for worker.Run.
func (s *System) Loops() []worker.Loop {
	loops := []worker.Loop{
		{Name: "resolver", Step: s.ResolveOnce, Idle: s.config.ResolveEvery},
		{Name: "clean-up", Step: s.PruneOnce, Idle: time.Minute},
		{Name: "notifications", Step: s.NotifyOnce, Idle: time.Second},
		{Name: "lost events", Step: s.ReplayOnce, Idle: time.Minute},
		{Name: "hop table", Step: s.flushSightings, Idle: 500 * time.Millisecond},
		{Name: "totals", Step: s.TotalsOnce, Idle: s.config.TotalsEvery},
	}
	if s.deps.Lister != nil {
		loops = append(loops, worker.Loop{Name: "comparison with the processor", Step: s.CompareOnce, Idle: 10 * time.Minute})
	}
	for i := range s.relays {
		loops = append(loops, worker.Loop{Name: fmt.Sprintf("relay %d", i+1), Step: s.relays[i].RunOnce, Idle: s.config.RelayEvery})
	}
	return append(loops, worker.Loop{Name: "workers", Step: s.WorkOnce, Idle: 20 * time.Millisecond, Most: s.config.Workers})
}

// Flush writes what is only in memory; call it after the loops have ended.
func (s *System) Flush(ctx context.Context) error {
	_, err := s.flushSightings(ctx)
	return errors.Join(err, s.totals.Close(ctx))
}

// refOpening begins the ref of an opening balance.
const refOpening = "opening:"

// OpenMerchant gives a merchant an opening balance, once.
func (s *System) OpenMerchant(ctx context.Context, merchantID, currency string, balance int64) error {
	if balance == 0 {
		return nil
	}
	return s.deps.Store.Ledger.Post(ctx, entry(refOpening+merchantID, accountOpening, MerchantAccount(merchantID), balance, currency), s.deps.Clock.Now())
}
