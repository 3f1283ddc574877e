package exhaustive

// This file is the part of the oracle that checks whether, why and when the work ends.

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

// judgeProgress checks that the work has ended for a reason, or is listed where the guarantees allow that.
func (w *world) judgeProgress() verdict {
	rec := w.record()
	switch {
	case w.endless:
		return broken(notEnded, "it is still %s after %d attempts", rec.State, maxAttempts)
	case w.unanswered:
		return broken(notEnded, "Ensure keeps waiting, although the state is %q", rec.State)
	case rec.State == "" && w.promised:
		return broken(notEnded, "the work was accepted, but has no record")
	case rec.State == "", rec.State == retrytype.StateSucceeded:
		return verdict{}
	case rec.State.Final(), rec.State == retrytype.StateCanceled:
		if !w.mayFail() {
			return broken(notEnded, "it was given up as %s without a reason", rec.State)
		}
		return verdict{}
	case w.callOwed && len(w.bank.all()) == 0:
		return broken(notEnded, "call-again was accepted, but no call has followed")
	case !w.mayNeedOperator() && w.excuseOfUnknown() == "":
		return broken(notEnded, "it is needlessly left %s", rec.State)
	}

	console, ctx := w.process.console(), context.Background()
	stage := must(console.Request(ctx, w.id)).Stage
	if stage == "unknown" || stage == "held" {
		listed := must(console.Work(ctx, stage, admin.Filter{})).Items
		offered := len(listed) == 1 && slices.Contains(listed[0].Actions, admin.Resolve)
		if offered && !w.mayNeedOperator() {
			return verdict{exception: w.excuseOfUnknown()}
		}
		if offered {
			return verdict{}
		}
	}
	return broken(notEnded, "it is %s, but no list offers to resolve it; its stage is %q", rec.State, stage)
}

// excuseOfUnknown returns the name of the exception under which the work needs an operator, or "".
func (w *world) excuseOfUnknown() string {
	if w.hasLostRejection() {
		return lostRejection
	}

	// A failed claim has delayed the takeover, so the restore may have erased one. That counts as the copy.
	delayedPastRestore := w.had[failedCommit] > 0 && w.restoredLate
	if delayedPastRestore && w.setting.repeat == upTo && w.setting.search == noSearch {
		return lateRestore
	}
	return ""
}

// hasLostRejection reports whether the record was stored again for a rejection, which a crash or another
// failover has then lost.
func (w *world) hasLostRejection() bool {
	lostAgain := w.had[crash] > 0 || w.had[failover] > 1
	return w.erasedInCall && w.had[rejected] > 0 && lostAgain && len(w.payments(false)) == 0
}

// judgeTimes checks when the calls after a single fault are made. A further fault may change that.
func (w *world) judgeTimes() verdict {
	repeatsSoon := w.setting.repeat == within || w.setting.givesUp()
	getsExtraCalls := w.setting.search == withLag && (w.setting.entry == viaStart || w.setting.entry == viaEnsure)
	lastCall := w.lastCallAt.Sub(epoch)

	switch {
	case w.faultCount() != 1:
	case w.had[lostRequest] > 0 && repeatsSoon && (w.bank.sent < 2 || lastCall > 10*time.Second):
		return broken(notEnded, "a lost request was not repeated within ten seconds")
	case w.had[outage] > 0 && getsExtraCalls && lastCall < 7*time.Hour:
		return broken(notEnded, "the outage has used up the extra calls after %v", lastCall)
	}
	return verdict{}
}

// judgeFreely checks that a free operation waits for the provider, and keeps a reply that it can store.
func (w *world) judgeFreely() verdict {
	if w.setting.repeat != freely {
		return verdict{}
	}
	rec := w.record()
	failed := rec.State == retrytype.StateFailed

	// These faults lose a WaitError, or let another attempt begin before it is stored.
	knowsWait := w.had[crash]+w.had[failover]+w.stalls() == 0
	mustWait := knowsWait && w.accepted[string(admin.CallAgain)] == 0
	gaveUp := failed && rec.Failure.Code == "gave-up"

	commitFailedOnce := w.had[failedHook] == 1 && len(w.payments(false)) > 0
	thenGivenUp := w.had[operator] == 1 && w.accepted[string(admin.GiveUp)] == 1 && w.faultCount() == 2

	switch {
	case mustWait && w.calledInWait:
		return broken(tooManyEffects, "a call began before the end of a wait")
	case knowsWait && gaveUp && rec.UpdatedAt.Before(w.waitUntil):
		return broken(notEnded, "it gave up before the end of a wait")
	case w.reported && failed && w.had[failover] == 0:
		return broken(wrongState, "a reported payment was ignored")
	case failed && commitFailedOnce && thenGivenUp:
		return broken(notEnded, "Commit got no further try after give-up")
	}
	return verdict{}
}

// doubts returns how many calls the faults can have left without a known outcome. A failure of the
// database or of Operation.Commit leaves none, because the process keeps the reply.
func (w *world) doubts() int {
	n := 0
	for _, f := range []fault{lostRequest, lostReply, lateCall, resent, crash, failover} {
		n += w.had[f]
	}
	n += w.unheededMoves()

	// The provider may refuse a later call only because it is a duplicate.
	refusesLaterCall := n+w.stalls() > 0 && w.had[rejected]+w.had[declined] > 0
	if w.setting.repeat == freely { // it makes no call during a wait
		n += w.had[undecided]
	} else if w.had[undecided] > 0 {
		n += copies
	}
	if w.had[outage] > 0 || refusesLaterCall {
		n += copies
	}
	return n
}

// unheededMoves returns how many moves count as failovers. Work with a lag relies on its searches instead
// of an operator's statement that nothing was lost.
func (w *world) unheededMoves() int {
	if w.everHad(func(r release) bool { return r.search == withLag }) {
		return w.moves
	}
	return 0
}

func (w *world) stalls() int { return w.had[shortStall] + w.had[longStall] + w.had[stalledCall] }

// mayFail reports whether the work may have ended without a payment.
func (w *world) mayFail() bool {
	ended := w.accepted[string(admin.Cancel)] + w.accepted[string(retrytype.StateFailed)] + w.accepted[string(retrytype.StateVoid)]
	doubts := w.doubts() + w.stalls()

	switch {
	case ended > 0, w.had[declined] > 0, w.bank.rejecting:
		return true
	case w.pastDeadline():
		return true
	case w.setting.givesUp():
		return doubts >= copies
	case w.setting.entry == viaDo && w.everHad(func(r release) bool { return r.repeat == within }) && w.pastWindow():
		return doubts > 0 // as expired, because its first call would come too late for the client
	}
	declaresLag := w.everHad(func(r release) bool { return r.search == withLag })
	return w.setting.entry == viaDo && declaresLag && doubts > 0 // as not received
}

// mayNeedOperator reports whether the guarantees allow the work to stay unknown.
func (w *world) mayNeedOperator() bool {
	doubts := w.doubts()
	if w.setting.givesUp() || doubts == 0 {
		return false
	}

	searches := w.process.release.search != noSearch
	mayHideOriginal := w.setting.repeat == upTo && w.everHad(func(r release) bool { return r.search == noSearch })
	found := w.bank.find(w.clock.Now(), func(r *request) bool {
		mayBeOtherCall := r.declined && (w.accepted[string(admin.CallAgain)] > 0 || mayHideOriginal)
		return r.searchable() && r.excuse == "" && !mayBeOtherCall
	})
	sameRepeat := !w.everHad(func(r release) bool { return r.repeat != w.setting.repeat })
	keptRejection := w.lastRejected && w.had[crash]+w.had[failover]+w.unheededMoves()+w.stalls() == 0

	switch {
	case searches && found != nil:
		return false
	case keptRejection && !w.everHad(func(r release) bool { return r.search == noSearch }):
		return false // empty searches confirm it
	case w.mayDuplicateOriginal():
		return true
	case w.had[outage] > 0: // it outlasts the window and the extra calls
		return true
	case !w.everHad(func(r release) bool { return r.search != withLag }):
		return w.had[declined] > 0 && w.accepted[string(admin.CallAgain)] > 0 // the decline hides the new call
	case !sameRepeat, w.pastDeadline():
		return true
	case w.setting.repeat == within:
		return w.pastWindow()
	case w.setting.repeat == upTo:
		copyWasDue := w.had[failover] > 0 && w.had[downtime]+w.accepted[string(admin.Pause)] > 0
		return doubts+w.stalls() >= copies || copyWasDue
	}
	return true
}

// mayDuplicateOriginal reports whether the tables look like a copy, whose original may make the same call.
// Within its window, the provider would deduplicate that.
func (w *world) mayDuplicateOriginal() bool {
	return w.moveLost && (w.setting.repeat != within || w.pastWindow())
}

func (w *world) pastDeadline() bool {
	if w.accepted[string(admin.GiveUp)] > 0 {
		return true
	}
	return w.setting.entry == viaDeadline && !w.clock.Now().Before(epoch.Add(deadline))
}

func (w *world) pastWindow() bool { return w.clock.Now().Sub(epoch) >= window-time.Second }
