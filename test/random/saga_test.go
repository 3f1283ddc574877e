package random

// This file adds checkouts to the shop. They meet the same faults and operators as its jobs.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

// basket is the state of a checkout.
type basket struct {
	Job  string
	Path []string // the steps that have succeeded
}

type checkoutStep = saga.Step[store.DB, basket]

// A checkout is one saga, and what its providers have seen of it.
type checkout struct {
	job       *job        // names its rows and history; the oracle for jobs does not track it
	rejectsAt string      // the step that fails, if any
	relented  atomic.Bool // that step would now succeed, so a lost rejection is not repeated

	mu       sync.Mutex
	effects  []stepEffect
	inDoubt  map[string]bool // the steps with a call that a fault has left without an outcome
	vanished bool            // the database has lost every trace of it
}

type stepEffect struct {
	step, key string
	at        time.Time
}

// A partner is the provider of one step.
type partner struct{ deduplicates, searchable bool }

func (w *world) planCheckouts() {
	w.partners = map[string]partner{}
	for _, step := range []string{"charge", "refund", "insure", "ship"} {
		w.partners[step] = partner{deduplicates: w.sometimes(sagas, 50), searchable: w.sometimes(sagas, 70)}
	}
	for range setting(w, sagas, 2, 6) {
		j := w.newJob(sagas, oneOf(w, "ann", "bob"), w.providers[0])
		rejectsAt := oneOf(w, "", "", "", "charge", "pack", "ship")
		w.checkouts = append(w.checkouts, &checkout{job: j, rejectsAt: rejectsAt, inDoubt: map[string]bool{}})
	}
}

func (w *world) checkoutOf(b basket) *checkout {
	return w.checkouts[slices.IndexFunc(w.checkouts, func(c *checkout) bool { return c.job.Job == b.Job })]
}

func (c *checkout) rejects(step string) bool { return c.rejectsAt == step && !c.relented.Load() }

func (c *checkout) effectsOf(step string) []stepEffect {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.effects), func(e stepEffect) bool { return step != "" && e.step != step })
}

func (r *replica) defineCheckout() {
	steps := []checkoutStep{
		r.localStep("reserve").Undo(r.localStep("release")),
		r.callStep("charge").Undo(r.callStep("refund")),
		r.localStep("pack").Undo(r.localStep("unpack")),
		r.callStep("ship"),
	}
	if !r.old {
		steps = slices.Insert(steps, 2, r.callStep("insure"))
	}
	r.checkout = must(saga.Define(r.client, "checkout", steps...))
}

func (r *replica) localStep(name string) checkoutStep {
	return saga.Tx(name, func(ctx context.Context, tx store.DB, b *basket) error {
		if err := r.writeStep(ctx, tx, name, b); err != nil {
			return err
		}
		if r.world.checkoutOf(*b).rejects(name) {
			return &retryproof.Failure{Code: "rejected"}
		}
		return nil
	})
}

func (r *replica) writeStep(ctx context.Context, tx store.DB, name string, b *basket) error {
	j := r.world.checkoutOf(*b).job
	b.Path = append(b.Path, name)
	if err := r.write(ctx, tx, j, name, ""); err != nil {
		return err
	}
	return r.maybeBreak(ctx, tx, j, noteNothing)
}

func (r *replica) callStep(name string) checkoutStep {
	w := r.world
	op := retryproof.Operation[store.DB, basket, string, basket]{
		Repeat:    retryproof.Never(),
		SendsOnce: true,
		Call: func(ctx context.Context, key string, b basket) (string, error) {
			return name, r.callPartner(ctx, w.checkoutOf(b), stepEffect{step: name, key: key})
		},
		Commit: func(ctx context.Context, tx store.DB, b basket, _ string) (basket, error) {
			err := r.writeStep(ctx, tx, name, &b)
			return b, err
		},
	}
	if w.partners[name].deduplicates {
		op.Repeat = retryproof.Within(3 * day)
	}
	if w.partners[name].searchable {
		op.Lookup = func(_ context.Context, key string, b basket) (string, error) {
			if w.fault(serverErrors, 15) {
				return "", errConnection
			}
			for _, e := range w.checkoutOf(b).effectsOf(name) {
				if e.key == key && time.Since(e.at) > 5*time.Second { // the search lags
					return name, nil
				}
			}
			return "", retryproof.ErrNotFound
		}
	}
	return saga.Call(name, op)
}

// callPartner is one call to the provider of a step.
func (r *replica) callPartner(ctx context.Context, c *checkout, call stepEffect) (err error) {
	w := r.world
	if sleep(ctx, w.upTo(300*time.Millisecond)) != nil || r.dead.Load() || w.fault(refusedCalls, 30) {
		return retryproof.NoEffect(errConnection)
	}
	defer r.maybeFail()
	defer func() { w.log(c.job.Job, "%s calls %s: %v", r, call.step, err) }()

	c.mu.Lock()
	defer c.mu.Unlock()
	if w.fault(serverErrors, 10) {
		c.inDoubt[call.step] = true
		return errConnection
	}
	if c.rejects(call.step) {
		return &retryproof.Failure{Code: "rejected", Reference: "rejection"}
	}

	duplicate := slices.ContainsFunc(c.effects, func(e stepEffect) bool { return e.key == call.key })
	if !duplicate || !w.partners[call.step].deduplicates {
		call.at = time.Now()
		c.effects = append(c.effects, call)
	}

	switch {
	case w.fault(lostReplies, 15):
		c.inDoubt[call.step] = true
		return errConnection
	case w.fault(webhooks, 30):
		c.inDoubt[call.step] = true // the webhook is sent only once
		w.within(5*time.Second, func() {
			report := retryproof.Report[any]{Source: "webhook", Reply: call.step}
			w.onReplica(func(r *replica) { _, _ = r.checkout.Report(background, call.key, report) })
		})
		return &retryproof.WaitError{For: "the webhook", Until: time.Now().Add(10 * time.Second)}
	}
	return nil
}

func (w *world) scheduleCheckouts() {
	for _, c := range w.checkouts {
		for range 3 {
			w.within(w.faultsLast, func() { w.startCheckout(c) })
		}
	}
}

func (w *world) startCheckout(c *checkout) {
	w.onReplica(func(r *replica) {
		err := r.client.Transact(background, func(ctx context.Context, tx store.DB) error {
			return r.checkout.Start(ctx, tx, c.job.scope, basket{Job: c.job.Job})
		})
		w.log(c.job.Job, "%s starts it: %v", r, err)
	})
}

// rewindCheckouts notes the checkouts of which a backup has no trace.
func (w *world) rewindCheckouts() {
	for _, c := range w.checkouts {
		c.relented.Store(w.chance(70))
		vanished := len(w.readRowsOf(c.job)) == 0
		c.mu.Lock()
		c.vanished = vanished
		c.mu.Unlock()
	}
}

// restoreCheckouts is part of the shop's check.
func (r *replica) restoreCheckouts(ctx context.Context) error {
	for _, c := range r.world.checkouts {
		for _, e := range c.effectsOf("") {
			if _, err := r.checkout.Restore(ctx, c.job.scope, basket{Job: c.job.Job}, e.key, e.at); err != nil {
				return err
			}
		}
	}
	return nil
}

// explainsConflict reports whether id is that of a lost saga that cannot be rebuilt: the shop has no
// check, or the old release lacks one of its steps.
func (w *world) explainsConflict(id retrytype.ID) bool {
	if id == "operation checkout.insure" { // it must be reported if only the old release runs for minutes
		return w.has(deploys...) && w.calmAt.Sub(w.began) > 5*time.Minute
	}

	i := slices.IndexFunc(w.checkouts, func(c *checkout) bool { return w.replicas()[0].checkout.ID(c.job.scope) == id })
	if i < 0 || !w.has(failover, restore) {
		return false
	}

	c := w.checkouts[i]
	if w.has(restoreCheck) {
		return w.has(deploys...) && len(c.effectsOf("insure")) > 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.vanished
}

// isUndo reports whether canceling the work would leave a step in effect.
func isUndo(work admin.Request) bool {
	return work.Saga != nil && slices.ContainsFunc(work.Saga.Steps, func(s admin.SagaStep) bool {
		return s.Undo && s.ID == work.ID
	})
}

// finishCheckouts waits for every checkout to end, with an operator's help where that is justified.
func (w *world) finishCheckouts() {
	unfinished := slices.Clone(w.checkouts)
	for began := time.Now(); len(unfinished) > 0; {
		if time.Since(began) > w.recoveryBound() {
			w.violate(stuck, unfinished[0].job, "the checkout does not end")
			return
		}
		unfinished = slices.DeleteFunc(unfinished, w.finishCheckout)
		time.Sleep(min(max(time.Since(began)/4, time.Second), 20*time.Second))
	}
}

func (w *world) finishCheckout(c *checkout) (ended bool) {
	w.startCheckout(c) // the client's retry
	if w.regional() {
		w.observe() // finds the Region of each step
	}
	sagas := oneOf(w, w.replicas()...).checkout
	record, err := sagas.Get(background, sagas.ID(c.job.scope))
	if err != nil {
		// A lost saga that cannot be rebuilt ends in a conflict.
		conflicts := must(w.console().Conflicts(background, admin.Filter{Contains: string(sagas.ID(c.job.scope))}))
		return retrytype.CodeOf(err) == retrytype.CodeUnknown && len(conflicts.Items) > 0
	}
	w.log(c.job.Job, "it is %s: %v", record.Status, record.Steps)

	for _, step := range record.Steps {
		if step.State == retrytype.StateUnknown {
			w.finishStep(c, step.Name, must(w.console().Request(background, step.ID)))
		}
	}
	if record.Status == saga.Running || record.Status == saga.Compensating {
		return false
	}
	w.checkCheckout(c, record)
	return true
}

// finishStep is a careful operator, who acts only on a step that the library cannot finish.
func (w *world) finishStep(c *checkout, name string, step admin.Request) {
	p, calls := w.partners[name]
	happened := len(c.effectsOf(name)) > 0
	repeats := !calls || p.deduplicates
	if step.State != retrytype.StateUnknown || step.ReplySaved || repeats && !step.Held || p.searchable && happened {
		return
	}
	if step.Stage == "waiting" || step.Stage == "retrying" || time.Since(w.calmAt) < 30*time.Second {
		return // a call has been requested, or a process may be about to store its outcome
	}

	c.mu.Lock()
	inDoubt := c.inDoubt[name]
	c.mu.Unlock()
	_, interrupted := w.interrupted.Load(step.ID)
	if !inDoubt && !interrupted && !w.has(failover, restore) {
		w.violate(needlessUnknown, c.job, "no fault explains why the outcome of %s is unknown: %s", name, step.Reason)
	}

	// A refund that the library can look up is left to the library.
	refunded := len(c.effectsOf("refund")) > 0 && !w.partners["refund"].searchable

	action := command(admin.Resolve, string(step.ID))
	switch {
	case happened:
		action.Outcome, action.Reply = retrytype.StateSucceeded, fmt.Appendf(nil, "%q", name)
	case refunded && !isUndo(step), c.rejects(name):
		action.Outcome = retrytype.StateFailed
	default:
		action.Kind = admin.CallAgain
	}
	w.log(c.job.Job, "the operator's %s %s of %s is %s", action.Kind, action.Outcome, name, w.act(action))
}

// checkCheckout verifies that a checkout is paid and shipped once, or unpaid with its stock back.
func (w *world) checkCheckout(c *checkout, record saga.Record[basket]) {
	c.mu.Lock()
	startedAnew := c.vanished && !w.has(restoreCheck) // nothing could show that it ran before
	c.mu.Unlock()

	written := map[string]int{}
	for _, r := range w.readRowsOf(c.job) {
		written[r.kind]++
		if written[r.kind] > 1 || !slices.Contains(record.State.Path, r.kind) {
			w.violate(halfCommitted, c.job, "it has %d rows %q, and the state %v", written[r.kind], r.kind, record.State.Path)
		}
	}

	for _, step := range []string{"charge", "refund", "insure", "ship"} {
		effects := len(c.effectsOf(step))
		switch {
		case startedAnew:
		case effects > 1:
			w.violate(doubled, c.job, "%s has %d effects", step, effects)
		case step == "insure" && w.has(failover, restore) && written[step] == 0:
			// The old release may have rebuilt the saga, or a refund has shown that it is over.
		case effects != written[step]:
			w.violate(lost, c.job, "%s has %d effects and %d rows", step, effects, written[step])
		}
	}

	path := strings.ReplaceAll(strings.Join(record.State.Path, " "), " insure", "")
	endings := map[string]saga.Status{
		"reserve charge pack ship":                  saga.Completed,
		"reserve release":                           saga.Compensated,
		"reserve charge refund release":             saga.Compensated,
		"reserve charge pack unpack refund release": saga.Compensated,
	}
	if endings[path] != record.Status || len(written) != len(record.State.Path) {
		w.violate(lost, c.job, "it is %s after %q, with the rows %v", record.Status, path, written)
	}
	if record.Status != saga.Completed && c.rejectsAt == "" && !w.has(steering) {
		w.violate(unfounded, c.job, "it was undone, although no step was rejected: %v", record.Failure)
	}
}
