package random

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// A rule names one way to break the contract.
type rule string

const (
	doubled          rule = "doubled"
	lost             rule = "lost"
	unfounded        rule = "unfounded"          // a booking or a state without an effect to match
	unwanted         rule = "unwanted"           // a call that should not have been made, or not then
	forgottenDebt    rule = "forgotten debt"     // an undo is neither done nor listed
	unbalanced       rule = "unbalanced"         // a reservation is neither used nor released once
	halfCommitted    rule = "half committed"     // a failed transaction has left a write
	reordered        rule = "reordered"          // events of a group
	wrongResponse    rule = "wrong response"     // it contradicts what happened
	withheldOutcome  rule = "withheld outcome"   // a certain outcome is reported as pending
	stuck            rule = "stuck"              // it neither ends nor reaches an operator
	slow             rule = "slow"               // healthy work waits for other work
	needlessUnknown  rule = "needless unknown"   // no fault justifies it
	needlessOperator rule = "needless operator"  // a dead letter or conflict without a cause
	staleCommand     rule = "stale command"      // an earlier command overrides a later one
	uselessAction    rule = "ineffective action" // an operator's action does not do what it says
)

// clockError covers the skew of a replica's clock.
const clockError = time.Second

// checkCall judges a call as it begins.
func (w *world) checkCall(ctx context.Context, r *replica, j *job, key string, in order) {
	seen := j.seen()
	attempt, _ := retryproof.AttemptFromContext(ctx)
	w.owners.Store(string(attempt.ID), r.site())

	if in != j.order {
		w.violate(unwanted, j, "the call has the input %v instead of %v", in, j.order)
	}
	if retryproof.CheckExternalCall(ctx) != nil {
		w.violate(unwanted, j, "the call is inside a transaction")
	}
	if time.Until(seen.notBefore) > clockError && !seen.hurried {
		w.violate(unwanted, j, "the call is %v early", time.Until(seen.notBefore))
	}
	if seen.rewound {
		return
	}

	if len(seen.calls) > 0 && seen.calls[0].key != key {
		w.violate(doubled, j, "its calls have different keys")
	}
	mayHaveFailed := j.declined || seen.denied()
	reopened := mayHaveFailed && seen.calledAgain() > 0
	if !attempt.Repeat && seen.hasCall(callInDoubt, callReplied) && !reopened {
		w.violate(doubled, j, "a repeated call is presented as the first")
	}

	// The remaining rules need a process that can tell the time.
	if w.realTime || r.hadTrouble(time.Now().Add(-time.Second), time.Now()) {
		return
	}
	if !j.giveUpAt.IsZero() && time.Since(j.giveUpAt) > 2*clockError && seen.calledAgain() == 0 {
		w.violate(unwanted, j, "the call is %v after GiveUpAt", time.Since(j.giveUpAt))
	}
	signaled := r.stopping.Load()
	if j.api == viaStart && signaled != nil && time.Since(*signaled) > 0 && !w.has(restoreCheck) {
		w.violate(unwanted, j, "%s starts a background call while it shuts down", r)
	}
	if seen.stalledCall && j.provider.repeat(r) != retryproof.Never() {
		return // Repeat allows a call beside one that has timed out, and checkCounts limits their effects
	}
	for _, c := range seen.calls {
		if c.result == callRunning && c.by.undisturbedSince(c.began.Add(-20*time.Second)) {
			w.violate(doubled, j, "a call begins while that of the healthy %s is running", c.by)
		}
	}
}

func (r *replica) undisturbedSince(t time.Time) bool {
	return !r.dead.Load() && !r.world.has(slowDatabase, smallPool, freezes) && !r.hadTrouble(t, time.Now())
}

// checkCommitted verifies that a success was committed before the client heard of it.
func (w *world) checkCommitted(j *job, got response) {
	if got.status != succeeded || j.api == viaMiddleware {
		return
	}
	if v := w.view(j); v.count(booked) == 0 {
		w.violate(wrongResponse, j, "%s succeeded before anything was booked", got.request)
	}
}

// checkEnded verifies that a job has ended, after the library said so.
func (w *world) checkEnded(j *job, by string) {
	if v := w.view(j); !v.record.State.Final() && !v.rewound && v.calledAgain() == 0 {
		w.violate(uselessAction, j, "%s succeeded, but the job is %q", by, v.record.State)
	}
}

// checkOutcomes judges a world in which all work has ended.
func (w *world) checkOutcomes() {
	views := w.observe()
	for _, v := range views {
		if v.excused() {
			continue
		}

		// Later problems mostly follow from the first.
		for _, judge := range []func() *problem{v.checkCounts, v.checkEffect, v.checkResponses} {
			if p := judge(); p != nil {
				w.violate(p.rule, v.job, "%s", p.text)
				break
			}
		}
	}
	w.checkOrder(views)
	w.checkConflicts(views)
}

type problem struct {
	rule rule
	text string
}

func broken(r rule, format string, args ...any) *problem {
	return &problem{rule: r, text: fmt.Sprintf(format, args...)}
}

// checkCounts verifies that nothing has happened twice, or by halves.
func (v view) checkCounts() *problem {
	if len(v.effects) > v.allowedEffects() {
		return broken(doubled, "it has %d effects at the provider", len(v.effects))
	}
	if v.count(booked) > 1 {
		return broken(doubled, "it is booked %d times", v.count(booked))
	}
	if v.count(scrap) > 0 {
		return broken(halfCommitted, "a write before an error has committed")
	}

	for _, kind := range v.handledKinds() {
		allowed := v.count(published)
		if v.redrivenLate {
			allowed *= 2
		}
		if v.count(kind) > allowed {
			return broken(doubled, "%d events led to %d %s rows", v.count(published), v.count(kind), kind)
		}
	}

	reserves := v.world.has(reservations) && v.provider != nil && v.api != viaMiddleware
	held := v.count(reserved) - v.count(released)
	predatesHooks := v.world.has(addedHooks, movedRoutes) && held == 0
	if reserves && held != v.count(booked) && !predatesHooks {
		return broken(unbalanced, "%d reserved, %d released, %d booked", v.count(reserved), v.count(released), v.count(booked))
	}
	return nil
}

// checkEffect verifies that the provider, the shop's rows and the library's record agree.
func (v view) checkEffect() *problem {
	if v.provider == nil || v.moved || v.misjudged() || v.endedUnaware() || v.reopenedUnnoticed() {
		return nil
	}
	state := v.record.State

	if len(v.effects) > 0 && v.count(canceled) > 0 {
		return broken(unwanted, "it was canceled, but has an effect")
	}
	if len(v.calls) > 0 && v.api == viaStart && v.count(started) == 0 && !v.rewound {
		return broken(unwanted, "it was called, although no Start has succeeded")
	}
	if v.charged() && state != retrytype.StateSucceeded {
		return broken(lost, "it has an effect, but is %q", state)
	}

	expired := !v.giveUpAt.IsZero() && time.Until(v.giveUpAt) < clockError
	if w := v.provider.window; v.api != viaStart && w > 0 { // a request that was never called ends with its window
		expired = time.Since(v.world.began) > w
	}
	denied := v.denied()
	switch state {
	case retrytype.StateSucceeded:
		if !v.charged() {
			return broken(unfounded, "it succeeded without an effect")
		}
	case retrytype.StateFailed:
		_, stalled := v.world.stalled.Load(v.record.ID) // for longer than the search lag, before its call
		wasInDoubt := stalled || v.hasReasonToBeUnknown()
		searchEndsIt := v.searchDecides() && v.count(started) == 0
		switch {
		case len(v.effects) > 0, expired, denied, searchEndsIt && wasInDoubt:
		case searchEndsIt && v.world.suspectsLoss() && (v.doubted || v.world.lookedRestored()):
			v.world.allow(suspectedLoss, v.job)
		default:
			return broken(unfounded, "it failed without a decline")
		}
	case retrytype.StateVoid:
		if v.api == viaStart && v.count(canceled) == 0 && !v.facts.canceled && !denied {
			return broken(lost, "it is void without a cancellation")
		}
	}

	books := v.charged() && v.api != viaMiddleware
	if books != (v.count(booked) > 0) || books && !v.isBooking(v.values(booked)[0]) {
		return broken(unfounded, "%q is booked for %d effects", v.values(booked), len(v.effects))
	}
	return nil
}

// checkResponses verifies that every response was true.
func (v view) checkResponses() *problem {
	if v.misjudged() {
		return nil
	}

	outcome, value := statusOf[v.record.State], ""
	stored := func(r response) bool { return v.isBooking(r.value) && !v.mayBeUnstoredCopy(r) }
	if i := slices.IndexFunc(v.responses, stored); i >= 0 {
		value = v.responses[i].value // keys.Middleware books nothing, so the first response stands for that
	}
	if v.count(booked) > 0 {
		outcome, value = succeeded, v.values(booked)[0]
		if v.declined {
			outcome = failed
		}
	}

	for _, r := range v.responses {
		switch r.status {
		case succeeded, failed, voided:
			if r.status == failed && v.reopenedAfter(r) {
				continue // it was true at the time
			}
			if r.status != cmp.Or(outcome, voided) {
				return broken(wrongResponse, "%s was told %q, but the outcome is %q", r.request, r.status, outcome)
			}
			if r.status == succeeded && !v.hasValue(r, value) {
				return broken(wrongResponse, "%s got %q instead of %q", r.request, r.value, value)
			}
		case pending:
			if r.promised && outcome == "" && !v.rewound {
				return broken(lost, "%s got 202, but the job has no record", r.request)
			}
		case keyReused:
			// A rebuilt record has only the input, so there is nothing to compare an invalid request with.
			if r.invalid && v.vanished {
				v.world.allow(rebuiltInvalid, v.job)
			} else if !v.moved {
				return broken(wrongResponse, "%s was taken for another request", r.request)
			}
		case notDone:
			if r.request == value {
				return broken(wrongResponse, "%s was rejected, but has committed", r.request)
			}
		}
	}

	onlyRejected := v.hasResponse(notDone) && !v.hasResponse(pending, succeeded, failed, accepted)
	if onlyRejected && len(v.effects) > 0 {
		return broken(wrongResponse, "every request was rejected, but it has an effect")
	}

	wasNotRejected := func(r response) bool { return cmp.Or(r.lost, r.status) != notDone }
	if len(v.responses) > 0 && !slices.ContainsFunc(v.responses, wasNotRejected) && len(v.effects) > 0 {
		v.world.allow(lostRejection, v.job)
	}
	return nil
}

func (v view) hasValue(r response, value string) bool {
	if r.value == "" {
		return !v.resultKeptAt(r)
	}

	// If the booking of one accepted copy was lost, nothing says which of them to book again.
	otherCopy := v.rewound && len(v.effects) > 1 && v.isBooking(r.value)
	if r.value == value || otherCopy {
		return true
	}

	if v.mayBeUnstoredCopy(r) {
		v.world.allow(copyResponse, v.job)
		return true
	}

	// A response above MaxResponse reaches its client before the library learns of another copy's.
	copied := v.api == viaMiddleware && v.acceptsCopies() && len(v.effects) > 1
	if copied && v.world.settings.keys.MaxResponse > 0 && v.isBooking(r.value) {
		v.world.allow(streamedCopy, v.job)
		return true
	}
	return false
}

// mayBeUnstoredCopy reports whether r is the true response of an accepted copy, which keys.Middleware
// has passed on because it could not reach the database. Another copy's response may be stored.
func (v view) mayBeUnstoredCopy(r response) bool {
	copied := v.api == viaMiddleware && v.acceptsCopies() && len(v.effects) > 1
	return copied && r.troubled && v.isBooking(r.value)
}

// resultKeptAt reports whether the library still had to return the job's result with r.
func (v view) resultKeptAt(r response) bool {
	s := v.world.settings
	expired := r.at.Sub(v.world.began) > s.retention() && (v.provider == nil || v.api == viaMiddleware || !v.provider.settings.keepForever)
	erased := v.world.has(erasures) && v.scope.Caller == erasedTenant
	return !r.summary && !erased && !expired && s.keys.MaxResponse == 0
}

// checkOrder verifies that each tenant's events were handled in the order of their publication. A
// dead letter leaves the order.
func (w *world) checkOrder(views []view) {
	if w.has(addedBroker, failover, restores) || w.has(broker) && w.broker.Features().Order != queue.FIFO {
		return
	}

	position := func(v view, kind string) int { return must(strconv.Atoi(v.values(kind)[0])) }
	views = slices.DeleteFunc(slices.Clone(views), func(v view) bool {
		if v.deadLettered {
			w.allow(skippedEvent, v.job)
		}
		return v.count(published) != 1 || v.count(shipping) != 1 || v.deadLettered || v.eventDoomed
	})
	slices.SortFunc(views, func(a, b view) int { return position(a, published) - position(b, published) })

	previous := map[string]view{}
	for _, v := range views {
		group := v.scope.Caller + "/" + v.shardKey // a group belongs to its shard key
		before, ok := previous[group]
		if ok && position(v, shipping) < position(before, shipping) {
			w.violate(reordered, before.job, "the later event of %s was handled first", v.Job)
		}
		previous[group] = v
	}
}

// checkConflicts verifies that every conflict has a cause.
func (w *world) checkConflicts(views []view) {
	for _, conflict := range must(w.console().Conflicts(background, admin.Filter{Limit: 500})).Items {
		if w.explainsConflict(conflict.ID) {
			continue
		}
		i := slices.IndexFunc(views, func(v view) bool { return v.record.ID == conflict.ID })
		if i < 0 {
			w.violate(needlessOperator, nil, "conflict %q: %s", conflict.ID, conflict.Detail)
			continue
		}
		v := views[i]
		revealsLostCall := v.endedUnaware() || v.reopenedUnnoticed() || v.ranUnnoticed() && len(v.effects) > 1
		if !v.misjudged() && !v.excused() && !revealsLostCall {
			w.violate(needlessOperator, v.job, "it has a conflict: %s", conflict.Detail)
		}
	}
}
