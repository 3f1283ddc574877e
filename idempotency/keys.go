package idempotency

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// Tables are those that Keys need, for the configuration of a store.
func Tables() []*store.Schema {
	return append(effect.Tables(), outbox.Tables()...)
}

// Keys runs keyed requests once, on a database of yours. Safe for concurrent use.
//
// Tx is for handlers whose whole effect is in that database. Handler is for those that ask
// somebody else, such as a card processor, too.
type Keys[T any] struct {
	*Middleware
	db store.Transactor[T]

	mu      sync.Mutex
	running map[retryproof.Scope]bool // by Tx, in this process: repeats take no connection
}

// New returns keys in a database, or everything that is wrong with the configuration.
func New[T any](db store.Transactor[T], c Config) (*Keys[T], error) {
	if db == nil {
		return nil, errors.New("idempotency: the store is nil")
	}
	c.Effect.ResponseTTL = cmp.Or(c.Effect.ResponseTTL, 30*24*time.Hour)
	engine, err := effect.New(effect.In(db), c.Effect)
	if err != nil {
		return nil, errors.Join(err, c.Validate())
	}
	m, err := NewMiddleware(engine, c)
	return &Keys[T]{Middleware: m, db: db, running: map[retryproof.Scope]bool{}}, err
}

// Tx returns a handler that runs in a transaction: your rows, the events of Publish and the
// answer that repeats get commit together, and the answer leaves when they have. All of it is
// rolled back, and the same key simply runs again, when handle returns an error or answers with a
// status that says that it may: 5xx, 401, 429 and the others that DefaultClassify frees.
//
// An error is logged and answered with 503, unless handle has answered with a status of 400 or more
// itself. handle must not end the transaction.
//
// handle must not ask anybody whom the transaction cannot roll back: [effect.Attempt.Key] panics,
// and clients that know this module refuse. Such handlers belong under Handler. Nothing is
// streamed, and the request's context lives on when the client goes away, for Config.Effect.Deadline.
func (k *Keys[T]) Tx(handle func(w http.ResponseWriter, r *http.Request, tx T) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if k.config.Optional && len(r.Header.Values(HeaderKey)) == 0 {
			r = r.Clone(r.Context())
			r.Header.Set(HeaderKey, entropy.Token(k.engine.Config().Rand))
		}
		x := &keyed{Middleware: k.Middleware, w: w, r: r}
		if err := x.read(); err != nil {
			x.refuse(err)
			return
		}
		held := &heldWriter{header: w.Header().Clone()}
		x.w, x.ask.Transactional = held, true
		config := k.engine.Config()
		ctx, cancel := config.Clock.WithTimeout(context.WithoutCancel(r.Context()), config.Deadline+config.WriteTimeout)
		defer cancel()
		err := k.alone(x.ask, func(name string) error {
			err := k.db.Transact(ctx, store.TxOptions{Lock: name}, func(_ context.Context, tx T) error {
				return x.transact(ctx, effect.In(k.db.Within(tx)).Whole(), func(w http.ResponseWriter, r *http.Request) error { return handle(w, r, tx) })
			})
			if errors.Is(err, store.ErrEnded) { // before a repeat may run
				k.keepUnknown(ctx, x.ask)
			}
			return err
		})
		x.w = w
		switch {
		case err == nil, errors.Is(err, errRolledBack) && retryproof.OutcomeOf(err) == retryproof.NotDone:
			held.send(w)
			return
		case retryproof.CodeOf(err) == retryproof.CodeInProgress:
			x.replay(effect.Decision{Verdict: effect.Busy, RetryAfter: time.Second})
			return
		}
		k.config.Log.Error("a transaction has failed", "effect", x.ask.GuardID, "error", err)
		if x.owner && retryproof.OutcomeOf(err) == retryproof.NotDone {
			err = errNothingDone // COMMIT was refused, for what the handler wrote
		}
		x.refuse(err)
	})
}

// keepUnknown records the key of a handler that has ended its transaction itself: what it wrote may
// be there, so that it must not run again.
func (k *Keys[T]) keepUnknown(ctx context.Context, ask effect.Request) {
	ask.Transactional = false
	_, a, err := k.engine.Begin(ctx, ask)
	if err == nil && a != nil {
		a.MarkSideEffect()
		_, err = a.Unknown(ctx)
	}
	if err != nil {
		k.config.Log.Error("the key of that handler could not be kept: a repeat may run it again", "effect", ask.GuardID, "error", err)
	}
}

// Publish stores events with the transaction. Run sends them when it has committed. One without a
// time is from now, one without an ID gets its own, and one without a Group is in no order.
func (k *Keys[T]) Publish(ctx context.Context, tx T, events ...retryproof.Event) error {
	events = slices.Clone(events)
	for i := range events {
		e := &events[i]
		if e.At.IsZero() {
			e.At = k.engine.Config().Clock.Now()
		}
		e.ID = cmp.Or(e.ID, entropy.Token(k.engine.Config().Rand))
		e.Group = cmp.Or(e.Group, e.ID)
	}
	return outbox.In(k.db.Within(tx)).Publish(ctx, events...)
}

// Run sends events to a queue, forgets answers that have expired and finds out with Config.Ask what
// nobody knows, until ctx ends. Any number of programs may do it at a time, and one may end at any
// moment. Without a queue events stay where they are.
func (k *Keys[T]) Run(ctx context.Context, queue outbox.Publisher) {
	config := k.engine.Config()
	loops := []worker.Loop{{Name: "clean-up", Idle: time.Minute, Step: store.Pruner{DB: k.db, Tables: Tables(), Clock: config.Clock}.RunOnce}}
	var errs [2]error
	if queue == nil {
		if s, err := outbox.In(k.db).Stats(ctx); err == nil && s.Waiting > 0 {
			k.config.Log.Warn("events wait, and Run was given no queue to send them to", "events", s.Waiting)
		}
	} else {
		var relay *outbox.Relay
		settings := k.config.Relay
		settings.MaxAttempts = cmp.Or(settings.MaxAttempts, 2880)
		settings.Clock, settings.Rand = config.Clock, config.Rand
		if settings.Observe == nil {
			settings.Observe = k.sawEvent
		}
		relay, errs[0] = outbox.NewRelay(outbox.In(k.db), queue, settings)
		loops = append(loops, worker.Loop{Name: "relay", Step: relay.RunOnce})
	}
	if k.config.Ask != nil {
		var resolver *resolve.Resolver
		resolver, errs[1] = resolve.New(k.engine, resolve.In(k.db), k.config.Ask, k.config.rendered, resolve.Config{Clock: config.Clock, Rand: config.Rand,
			Alert: func(_ context.Context, g effect.Guard, cause error) {
				k.config.Log.Error("a person must find out what became of an effect", "effect", g.ID, "error", cause)
			}})
		loops = append(loops, worker.Loop{Name: "resolver", Step: resolver.RunOnce})
	}
	if err := errors.Join(errs[:]...); err != nil {
		panic(err) // the defaults are wrong
	}
	worker.Run(ctx, worker.Config{Clock: config.Clock, Rand: config.Rand, Log: k.config.Log}, loops...)
}

// sawEvent tells a person of an event that no later try would deliver.
func (k *Keys[T]) sawEvent(what string, e retryproof.Event) {
	if what == outbox.ObservedParked {
		k.config.Log.Error("an event was parked: the queue does not take it", "event", e.ID, "type", e.Type)
	}
}

// alone runs f with the name of a transaction, unless this process runs one for the key already.
func (k *Keys[T]) alone(ask effect.Request, f func(name string) error) error {
	k.mu.Lock()
	busy := k.running[ask.Scope]
	k.running[ask.Scope] = true
	k.mu.Unlock()
	if busy {
		return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeInProgress}
	}
	defer func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.running, ask.Scope)
	}()
	return f(string(ask.GuardID))
}

// errRolledBack ends a transaction of which nothing is to stay.
var errRolledBack error = &retryproof.Error{Outcome: retryproof.NotDone, Message: "the handler has failed"}

// transact runs the request with records that are part of the transaction. An error rolls back.
func (x *keyed) transact(ctx context.Context, records effect.Store, handle func(http.ResponseWriter, *http.Request) error) error {
	engine, err := effect.New(records, x.engine.Config())
	if err != nil {
		return err
	}
	x.Middleware = &Middleware{engine: engine, config: x.config, private: x.private}
	d, a, err := engine.Begin(ctx, x.ask)
	switch {
	case err != nil:
		return err
	case a == nil:
		x.replay(d)
		return errRolledBack
	}
	x.next = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { x.failed = handle(w, r) })
	x.run(a)
	if d, _ := a.Ended(); d.Verdict != effect.Replay {
		return errRolledBack
	}
	return nil
}

// endTransactional keeps the answer of a handler of Tx, if it is to stay.
func (x *keyed) endTransactional(ctx context.Context, a *effect.Attempt, state *exchange, rec *recorder) {
	how := x.config.ending(state, a, rec.given())
	if rec.status < http.StatusBadRequest {
		how = EndSucceeded // clients read 2xx and 3xx as success, so the transaction must commit
	}
	switch {
	case x.failed != nil && rec.status >= http.StatusBadRequest:
		x.config.Log.Info("a handler has answered with an error and was rolled back", "effect", x.ask.GuardID, "status", rec.status, "error", x.failed)
		rec.send()
	case x.failed != nil:
		x.undo(x.failed, rec)
	case how == EndSucceeded, how == EndFailed:
		x.endFinal(ctx, a, x.final(how, rec.answer()), rec)
	default:
		rec.send()
	}
}

// undo answers for a handler that has failed, or whose transaction cannot take its answer: a
// statement that failed has spoiled it. All is rolled back.
func (x *keyed) undo(cause error, rec *recorder) {
	x.config.Log.Error("a handler has failed", "method", x.r.Method, "path", x.r.URL.Path, "effect", x.ask.GuardID, "error", cause)
	rec.withdraw()
	x.refuse(errNothingDone)
}

// errNothingDone is all that a client hears of a handler's error.
var errNothingDone = &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, RetryAfter: time.Second,
	Message: "the request failed and nothing was done", Hint: "send it again with the same key"}

// heldWriter keeps an answer until the transaction has committed.
type heldWriter struct {
	header http.Header
	status int
	body   []byte
}

func (h *heldWriter) Header() http.Header { return h.header }

func (h *heldWriter) WriteHeader(status int) {
	if h.status == 0 && status >= http.StatusOK {
		h.status = status
	}
}

func (h *heldWriter) Write(p []byte) (int, error) {
	h.WriteHeader(http.StatusOK)
	h.body = append(h.body, p...)
	return len(p), nil
}

func (h *heldWriter) send(w http.ResponseWriter) {
	clear(w.Header())
	maps.Copy(w.Header(), h.header)
	w.WriteHeader(h.status)
	_, _ = w.Write(h.body) // the client is gone: nobody to tell
}
