// Package group lets callers that wait at the same time share one transaction, over any driver. It
// is written once, for all of them.
//
// Promises: each caller gets its own verdict: a refusal, a panic or a value that the database does
// not take is nobody else's; a lone operation goes at once; a caller whose context ends is
// answered then; nobody waits for a lock that another operation of the group needs for longer
// than store.ShortWait: when the group meets one, each of it goes alone.
//
// Does not promise: an answer to COMMIT. Without one the error is Unknown for all of the group,
// and each asks again with the same arguments.
package group

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Group is a database whose updates go together. The others are the driver's.
type Group struct {
	store.DB
	config Config
	recent store.Recent

	mu      sync.Mutex
	busy    int
	waiting []*waiter
}

// Config sets a group. The zero value works.
type Config struct {
	// Lanes is how many transactions may be on their way at once. Defaults to 1.
	Lanes int
	// Max is how many operations share one transaction at most. Defaults to 64.
	Max int
	// On is the driver's, needed with Guesser.
	On *store.Instance
	// Guesser, when set, is asked first. Defaults to none.
	Guesser store.Guesser
}

type waiter struct {
	ctx  context.Context
	op   store.Op
	done chan error
}

// New returns a group over a driver.
func New(db store.DB, config Config) *Group {
	config.Lanes, config.Max = max(config.Lanes, 1), max(cmp.Or(config.Max, 64), 1)
	return &Group{DB: db, config: config}
}

// errAlone tells an operation that its group wrote nothing.
var errAlone = errors.New("group: nothing was written; go alone")

// Update is store.DB's.
func (g *Group) Update(ctx context.Context, op store.Op) error {
	if ctx.Err() != nil {
		return stopped(ctx)
	}
	w := &waiter{ctx, op, make(chan error, 1)}
	g.mu.Lock()
	g.waiting = append(g.waiting, w)
	g.start()
	g.mu.Unlock()
	select {
	case err := <-w.done:
		var p store.Panicked
		switch {
		case errors.Is(err, errAlone), errors.Is(err, store.ErrRemade):
			return g.DB.Update(ctx, op)
		case errors.As(err, &p):
			panic(p.Value)
		}
		return err
	case <-ctx.Done():
		return g.leave(w)
	}
}

func stopped(ctx context.Context) error {
	return retryproof.Reject(retryproof.CodeUnavailable, "the caller stopped waiting before anything was written", context.Cause(ctx))
}

// leave answers a caller whose context has ended.
func (g *Group) leave(w *waiter) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.waiting, w); i >= 0 {
		g.waiting = slices.Delete(g.waiting, i, i+1)
		return stopped(w.ctx)
	}
	return store.Unconfirmed(context.Cause(w.ctx))
}

// start sends what waits, as far as lanes are free: a second transaction beside another only when it
// is full, since each costs the database more than the rows in it. The caller holds the lock.
func (g *Group) start() {
	for g.busy < g.config.Lanes && len(g.waiting) > 0 && (g.busy == 0 || len(g.waiting) >= g.config.Max) {
		n := min(len(g.waiting), g.config.Max)
		ws := slices.Clone(g.waiting[:n])
		g.waiting = slices.Delete(g.waiting, 0, n)
		g.busy++
		go func() {
			g.run(ws)
			g.mu.Lock()
			g.busy--
			g.start()
			g.mu.Unlock()
		}()
	}
}

func (g *Group) run(ws []*waiter) {
	ctx, cancel := longest(ws)
	defer cancel()
	if ws = g.guess(ctx, ws); len(ws) == 0 {
		return
	}
	b := store.NewBatch(opsOf(ws))
	err := g.DB.Update(ctx, b.Op())
	if err == nil && g.config.Guesser != nil {
		b.Landed(&g.recent)
	}
	if err != nil && retryproof.OutcomeOf(err) == retryproof.NotDone {
		err = errAlone
	}
	for i, w := range ws {
		w.done <- cmp.Or(err, b.Err(i))
	}
}

// guess answers those whose guesses were right, and returns the others.
func (g *Group) guess(ctx context.Context, ws []*waiter) []*waiter {
	if g.config.Guesser == nil || !g.recent.Trusted() {
		return ws
	}
	b := store.NewBatch(opsOf(ws))
	writes, sure := b.Guess(g.config.On, &g.recent)
	if !slices.Contains(sure, true) {
		return ws
	}
	var err error
	if len(writes) > 0 {
		err = g.config.Guesser.Guess(ctx, writes)
		g.recent.Learn(err == nil)
	}
	if err != nil && (errors.Is(err, store.ErrRaced) || retryproof.OutcomeOf(err) == retryproof.NotDone) {
		return ws
	}
	if err == nil {
		b.Landed(&g.recent)
	}
	var others []*waiter
	for i, w := range ws {
		if sure[i] {
			w.done <- err
		} else {
			others = append(others, w)
		}
	}
	return others
}

func opsOf(ws []*waiter) []store.Op {
	ops := make([]store.Op, len(ws))
	for i, w := range ws {
		ops[i] = w.op
	}
	return ops
}

// longest is a context that ends when the last caller's does.
func longest(ws []*waiter) (context.Context, context.CancelFunc) {
	ctx := context.WithoutCancel(ws[0].ctx)
	var last time.Time
	for _, w := range ws {
		until, ok := w.ctx.Deadline()
		if !ok {
			return context.WithCancel(ctx)
		}
		if until.After(last) {
			last = until
		}
	}
	return context.WithDeadline(ctx, last)
}
