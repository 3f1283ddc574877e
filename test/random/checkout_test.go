package random

// This file has the operator and the oracle for checkouts.

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
)

func isUndo(step string) bool { return step == "release" || step == "refund" || step == "unpack" }

// oppositeOf returns the calls that show that a checkout went in the other direction than a step.
func oppositeOf(step string) []string {
	if isUndo(step) {
		return []string{"insure", "ship"}
	}
	return []string{"refund"}
}

// wentPast reports whether a partner has a call that comes after the step, which must then have succeeded.
func (c *checkout) wentPast(step string) bool {
	order := []string{"reserve", "charge", "cooling-off", "insure", "pack", "ship"}
	later := order[slices.Index(order, step)+1:]
	return !isUndo(step) && slices.ContainsFunc(later, func(name string) bool { return len(c.effectsOf(name)) > 0 })
}

func (w *world) recordOf(c *checkout) (saga.Record[basket], error) {
	if w.regional() {
		w.observe() // finds the Region of each step
	}
	sagas := oneOf(w, w.replicas()...).checkout
	record, err := sagas.Get(background, sagas.ID(c.job.scope))
	if retrytype.CodeOf(err) == retrytype.CodeResultExpired && w.neglected.Load() {
		record, err = w.recordInConsole(c)
	}
	for _, step := range record.Steps {
		w.stepOf.Store(string(step.ID), c.job)
	}
	return record, err
}

// recordInConsole reads a checkout whose undo has been owed for longer than a finished saga is kept.
func (w *world) recordInConsole(c *checkout) (record saga.Record[basket], err error) {
	var shown *admin.Saga
	for id, j := range w.stepOf.Range {
		if j == c.job && shown == nil {
			step, _ := w.console().Request(background, retrytype.ID(id.(string))) // it may have expired too
			shown = step.Saga
		}
	}
	if shown == nil {
		return record, errors.New("the console shows none of its steps")
	}

	record.Status = saga.Status(shown.Status)
	if record.Status == saga.Running {
		w.violate(lost, c.job, "it has expired while it is running")
	}
	for _, step := range shown.Steps {
		record.Steps = append(record.Steps, saga.StepRecord{Name: step.Name, State: step.State, ID: step.ID})
		if step.State == retrytype.StateSucceeded && step.Name != "cooling-off" {
			record.State.Path = append(record.State.Path, step.Name)
		}
	}
	return record, nil
}

// blunderInCheckout tries any action on a step, mostly the latest.
func (w *world) blunderInCheckout() {
	if len(w.checkouts) == 0 {
		return
	}
	c := oneOf(w, w.checkouts...)
	record, _ := w.recordOf(c) // after an error, it has no steps
	steps := slices.DeleteFunc(record.Steps, func(s saga.StepRecord) bool { return s.ID == "" })
	if len(steps) == 0 {
		return
	}

	step := oneOf(w, steps[len(steps)-1], oneOf(w, steps...))
	action := w.anyCommand(step.ID)
	if action.Kind != admin.DismissFailure && action.Kind != admin.Dismiss { // those would settle a debt
		w.decideStep(c, step.Name, action)
	}
}

// decideStep submits an action on a step, and shows it to the oracle.
func (w *world) decideStep(c *checkout, name string, action admin.Command) admin.Action {
	p, calls := w.partners[name]
	happened := len(c.effectsOf(name)) > 0

	var wrong, overrulesReply bool
	switch {
	case action.Outcome == retrytype.StateSucceeded:
		action.Reply = fmt.Appendf(nil, "%q", name)
		wrong = !happened
	case action.Kind == admin.CallAgain:
		wrong = happened && !p.deduplicates
		if isUndo(name) {
			c.reordered.Store(true)
		}
	case action.Kind == admin.Resolve:
		step, _ := w.console().Request(background, retrytype.ID(action.Targets[0])) // it may be lost
		wrong = happened && !step.ReplySaved
		overrulesReply = happened && step.ReplySaved
		c.denied.Store(true)
	case action.Kind == admin.Cancel:
		c.denied.Store(true)
	}

	// After lost commits, a decision may be true of its step, and ignore how the checkout went on.
	denies := action.Kind == admin.Resolve && action.Outcome != retrytype.StateSucceeded
	advances := action.Kind == admin.CallAgain || action.Outcome == retrytype.StateSucceeded
	switch {
	case wrong, happened, isUndo(name), !w.has(failover, restores):
	case denies && len(c.effectsOf("ship")) > 0:
		p, calls, wrong = w.partners["ship"], true, true
	case denies && action.Force && c.wentPast(name):
		p, calls, wrong = w.partners["insure"], true, true
	case advances && len(c.effectsOf("refund")) > 0 && !c.wentPast(name):
		p, calls, wrong = w.partners["refund"], true, true
	}

	w.log(c.job.Job, "the operator turns to %s", name)
	result := w.submit(action)
	if result.Status == admin.Failed {
		return result
	}
	if action.Kind == admin.Resolve && happened != (action.Outcome == retrytype.StateSucceeded) {
		w.overruled.Store(retrytype.ID(action.Targets[0]), true)
	}
	if overrulesReply {
		c.unbooked.Store(name, retrytype.ID(action.Targets[0]))
	}
	searchMayFail := w.has(serverErrors, failingSearch)
	switch {
	case !wrong, !calls:
	case !p.searchable:
		c.misjudged.Store(new(uncheckedDecision))
	case action.Force && !happened, action.Force && searchMayFail:
		c.misjudged.Store(new(forcedDecision))
	}
	return result
}

// checkEndedCheckouts judges the checkouts that need no operator, before their state expires.
func (w *world) checkEndedCheckouts() {
	for _, c := range w.checkouts {
		record, err := w.recordOf(c)
		if err != nil || c.checked {
			continue
		}
		if record.Status == saga.Completed || record.Status == saga.Undone {
			w.checkCheckout(c, record)
		}
	}
}

// payDebts verifies that every undo that has failed is listed, and has it called again. It reports
// whether only a debt remains that the operator has to settle by hand.
func (w *world) payDebts(c *checkout, record saga.Record[basket]) (settled bool) {
	c.rejectsRefund.Store(false)
	c.rejectsRelease.Store(false)
	listed := must(w.console().Work(background, "failed", admin.Filter{Limit: 500})).Items

	for _, step := range record.Steps {
		if !isUndo(step.Name) || step.State == retrytype.StateSucceeded {
			continue
		}
		if c.dismissed(step.Name) {
			settled = true
			continue
		}
		i := slices.IndexFunc(listed, func(r admin.Request) bool { return r.ID == step.ID })
		if i < 0 {
			w.violate(forgottenDebt, c.job, "its %s is %s, and on no list", step.Name, step.State)
			return true
		}

		// A refund that was resolved as failed over the provider's success must not be sent again.
		_, overruled := w.overruled.Load(step.ID)
		if overruled && step.Name == "refund" && !slices.Contains(listed[i].Actions, admin.CallAgain) {
			c.refundDismissed.Store(w.act(command(admin.DismissFailure, string(step.ID))) == admin.Done)
			return false
		}

		// Nor may the stock be released if a wrong decision has undone a checkout that was shipped in lost commits.
		// The library must have reported that as a conflict.
		stoppedByConflict := !slices.Contains(listed[i].Actions, admin.CallAgain) && w.hasConflict(step.ID)
		if step.Name == "release" && c.undoneDespiteLostShipment() && stoppedByConflict {
			c.releaseDismissed.Store(w.act(command(admin.DismissFailure, string(step.ID))) == admin.Done)
			return false
		}

		// A partner that replays its rejection never makes the refund.
		if c.rejects(step.Name) && w.chance(50) {
			c.refundDismissed.Store(w.act(command(admin.DismissFailure, string(step.ID))) == admin.Done)
			return false
		}

		// The operator checks the provider first, because the database may have lost an earlier "call again".
		unpaid := step.Name == "refund" && len(c.effectsOf("refund")) == 0
		if unpaid && !slices.Contains(record.State.Path, "charge") {
			settled = true // the state lacks what the refund needs
			continue
		}
		w.decideStep(c, step.Name, command(admin.CallAgain, string(step.ID)))
		return false
	}
	return settled
}

// dismissed reports whether an operator has settled an undo by hand.
func (c *checkout) dismissed(undo string) bool {
	switch undo {
	case "refund":
		return c.refundDismissed.Load()
	case "release":
		return c.releaseDismissed.Load()
	}
	return false
}

// undoneDespiteLostShipment reports whether an operator has misjudged a checkout that was shipped in lost commits.
func (c *checkout) undoneDespiteLostShipment() bool {
	c.mu.Lock()
	rewoundAt := c.rewoundAt
	c.mu.Unlock()

	beforeLoss := func(e stepEffect) bool { return !e.claimedAt.After(rewoundAt) }
	return c.misjudged.Load() != nil && slices.ContainsFunc(c.effectsOf("ship"), beforeLoss)
}

// finishCheckouts waits for every checkout to end, with an operator's help where that is justified.
func (w *world) finishCheckouts() {
	unfinished := slices.Clone(w.checkouts)
	for began := time.Now(); len(unfinished) > 0; {
		for _, c := range unfinished {
			bound := w.recoveryBound()
			for _, pause := range c.paused {
				bound += pause
			}
			if time.Since(began) > bound {
				w.violate(stuck, c.job, "the checkout does not end")
				return
			}
		}
		unfinished = slices.DeleteFunc(unfinished, w.finishCheckout)
		time.Sleep(min(max(time.Since(began)/4, time.Second), 20*time.Second))
	}
}

func (w *world) finishCheckout(c *checkout) (ended bool) {
	if c.checked {
		return true
	}
	w.startCheckout(c) // the client's retry
	record, err := w.recordOf(c)
	if err != nil {
		// A lost saga that cannot be rebuilt ends in a conflict.
		w.log(c.job.Job, "it cannot be read: %v", err)
		id := w.replicas()[0].checkout.ID(c.job.scope)
		conflicts := must(w.console().Conflicts(background, admin.Filter{Contains: string(id)}))
		return retrytype.CodeOf(err) == retrytype.CodeUnknown && len(conflicts.Items) > 0
	}
	w.log(c.job.Job, "it is %s: %v", record.Status, record.Steps)

	for _, step := range record.Steps {
		if step.State != retrytype.StateUnknown {
			continue
		}
		if reason := c.misjudged.Load(); reason != nil && isUndo(step.Name) && w.hasConflict(step.ID) {
			w.allow(*reason, c.job) // the library has stopped the undo of a shipped order
			w.settleByHand(c, step)
			continue
		}
		w.finishStep(c, step.Name, must(w.console().Request(background, step.ID)))
	}
	if record.Status == saga.Running || record.Status == saga.Undoing {
		return false
	}
	if c.settled {
		c.checked = true
		return true
	}
	if record.Status == saga.UndoFailed && !w.payDebts(c, record) {
		return false
	}
	w.checkCheckout(c, record)
	return true
}

// settleByHand records the outcome of an undo that a conflict has stopped, as the guide says.
func (w *world) settleByHand(c *checkout, undo saga.StepRecord) {
	c.settled = true
	action := command(admin.Resolve, string(undo.ID))
	action.Outcome = retrytype.StateVoid
	if len(c.effectsOf(undo.Name)) > 0 {
		action.Outcome = retrytype.StateSucceeded
	}
	w.decideCarefully(c, undo.Name, action)
}

// decideCarefully is decideStep by an operator who has checked every partner, and so follows the
// advice to force an action.
func (w *world) decideCarefully(c *checkout, name string, action admin.Command) {
	if result := w.decideStep(c, name, action); advisesForce(result) {
		action.Force = true
		w.decideStep(c, name, action)
	}
}

// finishStep is a careful operator, who acts only on a step that the library cannot finish.
func (w *world) finishStep(c *checkout, name string, step admin.Request) {
	p, calls := w.partners[name]
	happened := len(c.effectsOf(name)) > 0
	action := command(admin.Resolve, string(step.ID))
	if step.ReplySaved && happened && name == "charge" && c.unbookable.Load() {
		action.Outcome = retrytype.StateFailed
		w.decideStep(c, name, action)
		return
	}

	deduplicated := p.deduplicates && time.Since(step.FirstCallAt) < 3*day
	repeats := !calls || deduplicated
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
	held := step.Held || w.claimedRecently(step.ID) // the attempt that its searches allow ends the hold
	switch {
	case inDoubt > 0, interrupted, w.has(failover, restores):
	case held && p.declaresLag && w.suspectsLoss():
		w.allow(suspectedLoss, c.job)
	default:
		w.violate(needlessUnknown, c.job, "no fault explains why the outcome of %s is unknown: %s", name, step.Reason)
	}

	// After lost commits, only searches can rule out that the checkout went the other way.
	mayHaveTurned := w.has(failover, restores) && slices.ContainsFunc(oppositeOf(name), func(other string) bool {
		return !w.partners[other].searchable
	})
	if p.declaresLag && !mayHaveTurned {
		used := inDoubt + w.unmadeCalls(step.ID)
		if used < callsByDeclaredLag {
			c.paused[name] = pausesAfter(used)
			return
		}
		w.allow(spentSearches, c.job)
	}

	// A refund that the library can look up is left to the library.
	refunded := len(c.effectsOf("refund")) > 0 && !w.partners["refund"].searchable

	switch {
	case happened:
		c.unbookable.Store(false) // a success cannot be recorded without its Commit
		action.Outcome = retrytype.StateSucceeded
	case !calls && c.wentPast(name):
		action.Kind = admin.CallAgain // the saga must reach the later call, to record it
	case refunded && !isUndo(name), c.rejects(name):
		action.Outcome = retrytype.StateFailed
	case w.chance(30) && len(c.effectsOf("ship")) == 0, w.sometimes(blunders, 30):
		action.Outcome = retrytype.StateVoid
	default:
		action.Kind = admin.CallAgain
	}
	w.decideCarefully(c, name, action)
}

// checkCheckout verifies that a checkout is paid and shipped once, or unpaid with its stock back.
func (w *world) checkCheckout(c *checkout, record saga.Record[basket]) {
	c.checked = true

	written := map[string]int{}
	for _, r := range w.readRowsOf(c.job) {
		written[r.kind]++
	}
	w.checkEnd(c, record, written)
	w.checkSleepAndCancel(c, record)

	// The state is that of the last undo, which lacks any that was called again afterwards.
	if c.reordered.Load() {
		record.State.Path = slices.DeleteFunc(record.State.Path, isUndo)
		for _, undo := range []string{"unpack", "refund", "release"} {
			if written[undo] > 0 {
				record.State.Path = append(record.State.Path, undo)
			}
		}
	}
	for kind, n := range written {
		if n > 1 || !slices.Contains(record.State.Path, kind) {
			w.violate(halfCommitted, c.job, "it has %d rows %q, and the state %v", n, kind, record.State.Path)
		}
	}

	for _, step := range []string{"charge", "refund", "insure", "ship"} {
		effects := len(c.effectsOf(step))

		// Without a check, nothing shows the effects of a saga that was lost and has started anew.
		if effects > written[step] && !w.has(restoreCheck) {
			if unknowable := len(c.lostWith(c.effectsOf(step))); unknowable > 0 {
				w.allow(whollyLost, c.job)
				effects = max(effects-unknowable, written[step])
			}
		}

		id, overruled := c.unbooked.Load(step)
		isListed := overruled && w.hasConflict(id.(retrytype.ID))
		hasUndo := step == "charge"

		switch {
		case effects == written[step]:
		case c.misjudged.Load() != nil:
			w.allow(*c.misjudged.Load(), c.job)
		case effects > 1:
			w.violate(doubled, c.job, "%s has %d effects", step, effects)
		case effects == 1 && step == "refund" && c.refundDismissed.Load():
			w.allow(overruledReply, c.job)
		case effects == 1 && isListed && !hasUndo && !isUndo(step):
			w.allow(overruledReply, c.job)
		case step == "insure" && written[step] == 0 && w.bypassedLostCall(c, step, record):
			w.allow(lostStep, c.job)
		case step == "charge" && effects > written[step]:
			if record.Status != saga.UndoFailed && written["refund"] == 0 {
				w.violate(forgottenDebt, c.job, "it is %s, with a charge that is neither booked nor owed", record.Status)
			}
		default:
			w.violate(lost, c.job, "%s has %d effects and %d rows", step, effects, written[step])
		}
	}

	path := strings.ReplaceAll(strings.Join(record.State.Path, " "), " insure", "")
	endings := map[string]saga.Status{
		"reserve charge pack ship":                  saga.Completed,
		"reserve release":                           saga.Undone,
		"reserve charge refund release":             saga.Undone,
		"reserve charge pack unpack refund release": saga.Undone,
	}
	if len(c.effectsOf("charge")) > 0 && record.Status == saga.UndoFailed {
		endings["reserve release"] = saga.UndoFailed // payDebts has found the refund listed
	}
	if len(c.effectsOf("charge")) > 0 {
		endings["reserve refund release"] = saga.Undone
	}
	if c.refundDismissed.Load() {
		endings["reserve charge release"] = saga.UndoFailed
		endings["reserve charge pack unpack release"] = saga.UndoFailed
	}
	if c.releaseDismissed.Load() && endings[path+" release"] != "" {
		endings[path] = saga.UndoFailed
	}
	if endings[path] != record.Status || len(written) != len(record.State.Path) {
		w.violate(lost, c.job, "it is %s after %q, with the rows %v", record.Status, path, written)
	}
	stopped := w.has(steering) || c.denied.Load() || c.mayBeCanceled.Load()
	if record.Status != saga.Completed && c.rejectsAt == "" && !stopped {
		w.violate(unfounded, c.job, "it was undone, although no step was rejected: %v", record.Failure)
	}
}

// bypassedLostCall reports whether the database has lost a step's call, and the saga has ended without
// making that call again. It was undone first, or rebuilt by the old release, which lacks the step.
func (w *world) bypassedLostCall(c *checkout, name string, record saga.Record[basket]) bool {
	c.mu.Lock()
	rewoundAt := c.rewoundAt
	c.mu.Unlock()
	if c.effectsOf(name)[0].claimedAt.After(rewoundAt) {
		return false
	}

	i := slices.IndexFunc(record.Steps, func(step saga.StepRecord) bool { return step.Name == name })
	if i < 0 {
		return true
	}
	if record.Status == saga.Completed {
		return false
	}

	// A refund stops the saga at this very step, if no search can show the step's call.
	stoppedByRefund := len(c.effectsOf("refund")) > 0 && !w.partners[name].searchable
	state := record.Steps[i].State
	return state == "" || state == retrytype.StateFailed && stoppedByRefund
}
