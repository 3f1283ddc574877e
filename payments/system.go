package payments

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// serviceName identifies this service to the retryproof library. It is part of the database keys of
// the library's rows, so it must never change.
const serviceName = "payments"

// System is one process of the payment service. Any number of processes may share a database and a
// queue. Serve [System.Handler] and call [System.Run] in each.
type System struct {
	deps     Deps
	config   Config
	client   *retryproof.Client[*store.Tx]
	reader   Reader
	charges  operation
	refunds  operation
	notifier *notify.Notifier              // nil without Deps.Push
	shops    *retryproof.Client[*store.Tx] // publishes webhooks to merchants; nil without Deps.Webhook
	totals   *stream.Job[Total, Movement]
	router   *region.Router      // routes requests to their merchant's home region; nil without Deps.Regions
	handler  func() http.Handler // returns the HTTP API, which is built on first use
	tasks    []retryproof.Task

	readiness      readiness
	pressure       pressure
	limits         limits
	hopBuffer      hopBuffer
	external       externalJob
	cachedKey      atomic.Pointer[backupKey]
	lastMessage    atomic.Pointer[lastMessage]
	recountedAt    time.Time    // when this process last looked for daily totals to verify
	unauthorizedAt atomic.Int64 // when an authentication failure was last logged, in Unix nanoseconds
	largeWebhooks  atomic.Int32 // how many large webhook bodies (over smallWebhookBytes) are being read now
	replayedUntil  atomic.Int64 // how far ReplayOnce has checked for lost events, in Unix microseconds
}

// New returns a System. It performs no I/O. The error lists every missing dependency and invalid
// setting.
func New(deps Deps, config Config) (*System, error) {
	if err := errors.Join(deps.validate(), config.Validate()); err != nil {
		return nil, err
	}

	s := &System{deps: deps.withDefaults(), config: config.withDefaults()}
	s.pressure.late = map[string]latePeriod{}
	s.limits.declines.size = s.config.MaxDeclines
	s.limits.merchantDeclines.size = s.config.MaxMerchantDeclines
	s.limits.voids.size = s.config.MaxVoids
	if err := s.initClient(); err != nil {
		return nil, err
	}
	if err := errors.Join(s.initNotifier(), s.initShopWebhooks()); err != nil {
		return nil, err
	}
	if err := errors.Join(s.defineCharge(), s.defineRefund(), s.subscribe(), s.initTotals(), s.addTasks()); err != nil {
		return nil, err
	}
	if err := s.initRouter(); err != nil {
		return nil, err
	}

	s.tasks = s.client.Tasks()
	s.handler = sync.OnceValue(s.routes)
	return s, nil
}

func (s *System) initClient() (err error) {
	s.client, err = retryproof.New(store.Portable(s.fencedDB()), retryproof.Config{
		Service:        serviceName,
		Queue:          tracedQueue{s.deps.Queue, s.deps.Tracer},
		Retention:      s.config.ResponseTTL,
		InboxRetention: s.config.InboxRetention,
		Timeout:        s.config.Deadline,
		ClockSkew:      s.config.Margin,
		KeyStore:       s.deps.KeyStore,
		StrongClaims:   s.deps.StrongClaims,

		FingerprintSecrets: s.config.FingerprintSecrets,
		Outbox: retryproof.OutboxConfig{
			Relays:       s.config.Relays,
			PollInterval: s.config.RelayEvery,
			Lease:        s.config.RelayLease,
		},
		Observer: observer{s},
		Logger:   s.deps.Logger,
		Clock:    s.deps.Clock,
		Rand:     s.deps.Rand,
	})
	if err == nil {
		s.reader = Reader{s.deps.DB, s.client, admin.New(s.client)}
	}
	return err
}

func (s *System) initNotifier() (err error) {
	if s.deps.Push != nil {
		s.notifier, err = notify.New(s.client, channelPush, s.sender(), notify.Config{Outdated: s.outdated})
	}
	return err
}

func (s *System) subscribe() error {
	return s.client.Subscribe(subscriptionCredit, s.handleCredit,
		retryproof.WithConcurrency(s.config.Workers),
		retryproof.WithBatchSize(creditBatch),
		retryproof.WithMiddleware(s.aroundCredit),
	)
}

func (s *System) addTasks() error {
	tasks := []retryproof.Task{
		{Name: "backpressure", RunOnce: s.checkPressure, Interval: time.Second},
		{Name: "totals", RunOnce: s.pacedTotals, Interval: s.config.TotalsEvery},
		{Name: "hops", RunOnce: s.flushHops, Interval: 500 * time.Millisecond},
		{Name: "replay", RunOnce: s.ReplayOnce, Interval: time.Minute},
		{Name: "prune:payments", RunOnce: s.prune, Interval: time.Minute},
		{Name: "backfill", RunOnce: s.backfills().RunOnce, Interval: time.Minute},
		{Name: "compare", RunOnce: s.pacedCompare, Interval: 5 * time.Second},
		{Name: "reconcile", RunOnce: s.ReconcileOnce, Interval: 10 * time.Minute, Timeout: dailyTimeout},
	}
	return errors.Join(each(tasks, s.client.AddTask)...)
}

// pacedTotals updates the merchants' daily totals with [System.TotalsOnce]. It returns 0 if there
// were fewer than ten new ledger postings, so that the background task sleeps before polling again.
// Otherwise steady traffic would make it poll without pause and read one posting per query.
func (s *System) pacedTotals(ctx context.Context) (int, error) {
	const smallBatch = 10

	n, err := s.TotalsOnce(ctx)
	if n < smallBatch {
		return 0, err
	}
	return n, err
}

// Handler returns the HTTP API, which is described in openapi.yaml.
func (s *System) Handler() http.Handler { return s.handler() }

// Client returns the library client that the service runs on, for adding tasks and reading statistics.
func (s *System) Client() *retryproof.Client[*store.Tx] { return s.client }

// flushTimeout limits the writes that [System.Run] makes at shutdown.
const flushTimeout = 5 * time.Second

// Run performs all background work until ctx is canceled; see [retryproof.Client.Run]. It then
// saves the buffered per-payment diagnostic counters and the merchants' daily totals. A failure of
// those two writes loses no money and is only logged.
func (s *System) Run(ctx context.Context) error {
	err := s.client.Run(ctx)
	if err != nil {
		return err
	}

	ctx, cancel := s.deps.Clock.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
	defer cancel()

	_, err = s.flushHops(ctx)
	if err = errors.Join(err, s.totals.Close(ctx)); err != nil {
		s.deps.Logger.Warn("could not save per-payment diagnostic counters or merchants' daily totals at shutdown; "+
			"payments are unaffected", "error", err)
	}
	return nil
}

// RelayOnce sends one batch of outbox events to the queue and returns how many it sent or
// dead-lettered. relay selects one of the Config.Relays relays, numbered from 0. Like the other
// Once methods, it is a single step of [System.Run] for callers that do their own scheduling.
func (s *System) RelayOnce(ctx context.Context, relay int) (int, error) {
	for _, task := range s.tasks {
		if task.Name != "relay" {
			continue
		}
		if relay == 0 {
			return task.RunOnce(ctx)
		}
		relay--
	}
	return 0, invalid("payments: the outbox relay index must be from 0 to Config.Relays-1")
}

// WorkOnce receives one batch of events, such as successful payments or refunds, from the queue and
// credits or debits the merchants accordingly.
func (s *System) WorkOnce(ctx context.Context) (int, error) { return s.runTasks(ctx, "consume:") }

// ResolveOnce tries to finish one batch each of the payments and refunds that were
// interrupted or have an unknown outcome. It returns how many it finished.
func (s *System) ResolveOnce(ctx context.Context) (int, error) { return s.runTasks(ctx, "recover:") }

// PruneOnce deletes one batch of expired rows from each table.
func (s *System) PruneOnce(ctx context.Context) (int, error) { return s.runTasks(ctx, "prune") }

// NotifyOnce sends one batch of due push notifications: retries, and those that were recorded but
// never sent because their queue message was lost.
func (s *System) NotifyOnce(ctx context.Context) (int, error) { return s.runTasks(ctx, "notify:") }

// runTasks runs one step of each background task whose name starts with prefix, and returns the
// total number of items that they processed.
func (s *System) runTasks(ctx context.Context, prefix string) (total int, err error) {
	for _, task := range s.tasks {
		if strings.HasPrefix(task.Name, prefix) {
			n, taskErr := task.RunOnce(ctx)
			total, err = total+n, errors.Join(err, taskErr)
		}
	}
	return total, err
}

// prune deletes one batch of expired rows from the payment service's own tables. The retryproof
// library prunes its tables separately.
func (s *System) prune(ctx context.Context) (int, error) {
	keep := map[string]time.Duration{hopCounts.Name: s.config.HistoryRetention}
	return store.Prune(ctx, s.deps.DB, s.deps.Clock.Now(), serviceTables(), keep)
}

// refOpening is the prefix of [ledger.Posting].Ref in the entry for a merchant's opening balance.
const refOpening = "opening:"

// OpenMerchant posts a merchant's opening balance, in minor units. Repeating the call has no effect,
// and a different nonzero balance returns CodeInvalid.
func (s *System) OpenMerchant(ctx context.Context, merchantID, currency string, balance int64) error {
	if balance == 0 {
		return nil
	}

	now := s.deps.Clock.Now()
	postings := entry(refOpening+merchantID, accountOpening, MerchantAccount(merchantID), balance, currency)
	return s.deps.DB.Update(ctx, store.Op{
		Name:   "payments.open",
		Now:    now,
		Decide: func(tx *store.Tx) error { return ledger.Post(tx, postings, now) },
	})
}
