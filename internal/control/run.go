package control

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/url"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	storeTimeout = 10 * time.Second
	runTimeout   = 30 * time.Second
	lease        = time.Minute
	retryDelay   = 2 * time.Second

	// maxAge is how long an action may stay queued before it fails, so that an operator's decision
	// cannot take effect much later. Erase actions do not expire.
	maxAge = time.Hour

	maxScanned = 5000 // most queued operator actions that RunOnce examines to find one it can run
	erasePages = 20   // most pages of records scanned per execution of an operator's Erase action
)

// Submit assigns an ID to an operator action that the caller has validated, and stores it as
// Queued. A retry or resolution whose operation does not exist is stored as Failed.
func (s *Service) Submit(ctx context.Context, a *Action) error {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	now := s.identify(a)
	a.Status, a.queue, a.due = Queued, []byte(s.Name), now

	if a.Kind == Retry || a.Kind == Resolve || a.Kind == Dismiss {
		g, err := engine.FindGuard(ctx, s.DB, s.Name, retrytype.ID(a.Target))
		switch {
		case err != nil:
			return err
		case g == nil && a.Kind == Dismiss: // a conflict can be about a record that only the provider has
		case g == nil:
			a.end(Failed, "operation not found")
		default:
			a.Name, a.seenTries = g.Name, g.Tries
			if inFlight(g, a, now) {
				a.seenTries-- // the attempt in flight may call the provider after the operator's decision
			}
		}
	}

	_, err := s.save(ctx, *a, 0)
	return err
}

// identify gives a new action its ID and creation time, and returns that time.
func (s *Service) identify(a *Action) time.Time {
	now := s.Clock.Now()
	a.ID = fmt.Sprintf("act_%016x%.12s", math.MaxInt64-now.UnixMicro(), entropy.Token(s.Rand))
	a.service, a.CreatedAt = s.Name, now
	return now
}

// Audit stores a as Unconfirmed, calls run, and stores the result. It returns the error of run. The
// action is never queued, so it stays Unconfirmed after a crash.
func (s *Service) Audit(ctx context.Context, a *Action, run func() error) error {
	s.identify(a)
	a.end(Unconfirmed, "running, or interrupted")
	if _, err := s.save(ctx, *a, 0); err != nil {
		return err
	}

	err := run()
	a.runs++
	if err == nil {
		a.end(Done, "")
	} else {
		a.unsure = retrytype.CodeOf(err) != retrytype.CodeInvalid // any other error may follow partial work
		a.end(Failed, clip.Text(err.Error(), clip.Reason))
	}

	if _, err := s.save(ctx, *a, 0); err != nil {
		s.Logger.Warn("cannot store the result of an operator action", "id", a.ID, "error", err)
	}
	return err
}

// save stores the action a and reports whether it did. It skips the write if an execution has ended
// the stored action, or its execution count differs from runs: another process has then taken over.
func (s *Service) save(ctx context.Context, a Action, runs int) (bool, error) {
	ctx, cancel := s.Clock.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()

	key := Actions.At(store.S(s.Name), store.S(a.ID))
	return store.UpdateResult(ctx, store.Named(s.DB, "admin.action"), s.Clock.Now(), func(tx *store.Tx) (bool, error) {
		if old := Actions.Get(tx, key.Values()...); old != nil && (old.runs != runs || runs > 0 && old.Status != Queued) {
			return false, nil
		}
		Actions.Put(tx, &a)
		return true, nil
	}, key)
}

// RunOnce executes the queued operator action that has been due the longest, skipping those that
// this process cannot run, such as one for an operation that it has not defined. It returns 1 if it
// stored a result, and otherwise 0.
func (s *Service) RunOnce(ctx context.Context) (int, error) {
	a, err := s.nextDue(ctx)
	if a == nil || err != nil {
		return 0, err
	}
	if ran, err := s.Run(ctx, a); !ran {
		return 0, err
	}
	return 1, nil
}

func (s *Service) nextDue(ctx context.Context) (next *Action, err error) {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	if !s.announced.Load() {
		if err := s.Announce(ctx); err != nil {
			return nil, err
		}
	}

	now, scanned := s.Clock.Now(), 0
	list := store.List{Index: "due", Prefix: []store.Value{{Kind: store.Blob, Text: s.Name}}, Limit: 50}
	err = Actions.Each(ctx, s.DB, list, func(a *Action) bool {
		if scanned++; scanned > maxScanned || a.due.After(now) {
			return false
		}
		if s.canRun(a) {
			next = a
		}
		return next == nil
	})
	return next, err
}

func (s *Service) expired(a *Action) bool {
	return a.Kind != Erase && s.Clock.Now().Sub(a.CreatedAt) > maxAge
}

func (s *Service) canRun(a *Action) bool {
	if s.expired(a) {
		return true
	}

	switch a.Kind {
	case Retry, Resolve:
		return s.Operation(a.Name) != nil
	case Redrive:
		_, subscription := s.source(a.Name)
		return subscription == "" || s.Subscribed(subscription)
	case Erase:
		return !s.Detached
	}
	return a.Kind == Dismiss || a.Kind == Discard
}

// Run executes a queued operator action once, unless this process lacks what it needs, such as the
// operation or subscription that it targets. It reports whether it stored the result, and updates
// *a only in that case.
func (s *Service) Run(ctx context.Context, a *Action) (bool, error) {
	if a.Status != Queued || !s.canRun(a) {
		return false, nil
	}

	next := *a
	next.runs, next.unsure, next.due = a.runs+1, true, s.Clock.Now().Add(lease)
	if leased, err := s.save(ctx, next, a.runs); !leased {
		return false, err
	}

	next.unsure = a.unsure
	err := s.execute(ctx, &next)
	next.settle(err, s.Clock.Now())
	if saved, err := s.save(ctx, next, next.runs); !saved {
		return false, err
	}

	*a = next
	if a.Status != Queued {
		s.Logger.Info("operator action ended", "id", a.ID, "kind", a.Kind, "actor", a.Actor, "status", a.Status)
	}
	return true, nil
}

// settle updates the operator action after one execution, which returned err. It gives the action a
// final status, or schedules another execution if err is temporary or work remains.
func (a *Action) settle(err error, now time.Time) {
	if err == nil {
		a.Detail, a.due = "", now
		if a.Kind == Erase {
			a.Detail = fmt.Sprintf("%d erased, %d kept (operations that are unresolved or use KeepForever)", a.erased, a.kept)
		}
		if a.cursor == "" {
			a.end(Done, a.Detail)
		}
		return
	}

	// The application's code failed and was rolled back. Repeating it would not help.
	if hook, ok := errors.AsType[*engine.HookError](err); ok {
		a.end(Failed, clip.Text(hook.Error(), clip.Reason))
		return
	}

	code := retrytype.CodeOf(err)
	interrupted := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	a.unsure = a.unsure || code == retrytype.CodeUnknown || interrupted
	a.Detail, a.due = clip.Text(err.Error(), clip.Reason), now.Add(retryDelay)

	switch code {
	case retrytype.CodeInProgress, retrytype.CodeUnknown, retrytype.CodeUnavailable, retrytype.CodeConflict, retrytype.CodeReadOnly:
	default:
		if !interrupted {
			a.end(Failed, a.Detail)
		}
	}
}

func (s *Service) execute(ctx context.Context, a *Action) (err error) {
	if s.expired(a) {
		return errors.New("the operator action expired after an hour without finishing; " +
			"check that the service calls Client.Run, then submit the action again")
	}

	ctx, cancel := s.Clock.WithTimeout(ctx, runTimeout)
	defer cancel()
	defer func() { // the action is stored, so a panic would recur in every replica
		if value := recover(); value != nil {
			err = errors.New("panic: " + clip.Panic(value))
		}
	}()

	id := retrytype.ID(a.Target)
	switch a.Kind {
	case Retry:
		return s.Operation(a.Name).Retry(ctx, id, a.Actor)
	case Resolve:
		return s.resolve(ctx, a)
	case Dismiss:
		note := engine.NewAction(a.Actor, "dismissed the conflict: "+a.Reason, s.Clock.Now())
		note.Name = a.ID // the same in every run
		return engine.DismissConflict(ctx, s.DB, s.Name, id, note)
	case Erase:
		return s.erase(ctx, a)
	}

	letter, err := url.PathUnescape(a.Target)
	if err != nil {
		return err
	}
	source, subscription := s.source(a.Name)
	if a.Kind == Discard {
		return source.Discard(ctx, subscription, letter)
	}
	return source.Redrive(ctx, subscription, letter)
}

// resolve executes a manual resolution. It rejects the outcomes FAILED and VOID if the external
// call may have been repeated while the action was queued, because the operator's decision did not
// take that call into account.
func (s *Service) resolve(ctx context.Context, a *Action) error {
	op := s.Operation(a.Name)
	g, err := engine.FindGuard(ctx, s.DB, s.Name, retrytype.ID(a.Target))
	if err != nil {
		return err
	}

	if g != nil && !g.State.Final() && a.Outcome != engine.Succeeded {
		repeatable := g.RetryFor > 0 && a.CreatedAt.Before(g.CreatedAt.Add(g.RetryFor+lease))
		if repeatable && (g.Tries != a.seenTries || inFlight(g, a, s.Clock.Now())) {
			return errors.New("the provider may have been called again since this manual resolution was submitted; " +
				"check the outcome at the provider and resubmit")
		}
	}
	return op.Resolve(ctx, a)
}

// inFlight reports whether the operation g has an unexpired lease held by a request, by background
// recovery, or by an operator other than the one who submitted the action a.
func inFlight(g *engine.Guard, a *Action, now time.Time) bool {
	return g.Owner != a.Actor && g.Until.After(now)
}

// erase continues an operator's request to erase one caller's stored data. It scans up to
// erasePages pages of records from a.cursor, which is empty afterwards if the scan is complete.
func (s *Service) erase(ctx context.Context, a *Action) error {
	for range erasePages {
		page := *a // a page that fails is repeated, and must not be counted twice
		if err := s.erasePage(ctx, &page); err != nil {
			return err
		}
		if *a = page; a.cursor == "" {
			break
		}
	}

	if a.cursor == "" && a.erased+a.kept == 0 {
		return errors.New("no stored request has this caller; look up one of their keys to see the caller as it is stored")
	}
	return nil
}

func (s *Service) erasePage(ctx context.Context, a *Action) error {
	batch, err := engine.Scan(ctx, s.DB, s.Name, a.cursor)
	a.cursor = batch.Next

	for _, g := range batch.Guards {
		switch {
		case err != nil || g.Scope.Caller != a.Target:
		case g.Erasable():
			a.erased++
			err = g.Erase(ctx, s.DB, s.KeyStore)
		default:
			a.kept++
		}
	}
	for _, key := range batch.Keys {
		if err == nil && key.Caller == a.Target {
			a.erased++
			err = key.Erase(ctx, s.DB)
		}
	}
	return err
}
