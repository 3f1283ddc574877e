package exhaustive

// This file judges a run. It sees the provider's books, the faults, and what the public API shows.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The exceptions are the documented limits. Each excuses particular payments, and the rules still apply
// to the rest of the books. The last four excuse no payment, but only an answer that has become wrong,
// that the work needs an operator, and that accepted work is gone.
const (
	// A failover erased the whole record, and neither a running call nor a waiting Ensure could store it
	// again before the client's retry. Or a process that had frozen before this call stored its own version
	// again.
	lostRecord = "lost record"

	// The process froze inside Call, and sent the request after the call's timeout and the lag. Without a
	// SearchLag, the lag is a minute.
	callAfterItsLag = "call after its lag"

	// A failover erased a copy under UpTo that had skipped its pause.
	lostCopy = "lost copy"

	// A failover erased both the call and the operator's retry or call-again that made it due.
	lostAction = "lost action"

	// A failover erased the call, and the release that made it is neither the one that stored the record
	// nor the running one.
	lostRelease = "lost release"

	// A failover erased a failure that the client had received. The work resumed, and a later call has paid
	// within the limit of Repeat.
	lostFailure = "lost failure"

	// A failover erased the whole record during a call that the provider rejected. The record was stored
	// again, but a crash or another failover lost the rejection.
	lostRejection = "lost rejection"

	// Under UpTo without a Lookup, a failover erased a call's result, and a failed write delayed the
	// takeover. An operator then recorded a restore, so the takeover that was due counts as a lost call.
	lateRestore = "late restore"

	// A failover erased the whole record that Start or Ensure had stored. Nothing lists the work.
	lostStart = "lost start"
)

var exceptions = []string{
	lostRecord, callAfterItsLag, lostCopy, lostAction, lostRelease, lostFailure, lostRejection, lateRestore, lostStart,
}

// The rules.
const (
	// Most settings allow one effect; see [world.allowedEffects]. No call begins after GiveUpAt or give-up,
	// unless an operator calls again or a failover erases the give-up.
	tooManyEffects = "more effects than the setting allows"

	// Only a job or a Freely operation may fail after an effect. See also [world.judgeReceipt].
	wrongState = "an outcome that disagrees with the books"

	// Work is listed for an operator only after a fault that can leave a call in doubt, and only if neither
	// Repeat, Lookup nor SearchLag can decide it. progress_test.go has the details.
	notEnded = "work that does not end"
)

// history is what the oracle knows about a run, besides the books.
type history struct {
	had      map[fault]int  // by kind
	accepted map[string]int // operators' actions
	releases []release

	lostCommits    bool
	erasedInCall   bool       // a failover has erased the whole record during a call
	lostCalls      int        // the calls whose claims a failover has undone
	unnoticed      bool       // no turn of the scheduler has followed the latest failover
	failedOverAt   int        // the point of that failover
	unsent         []*request // their processes are frozen inside Call
	restarts       int        // the requests that have found the record erased while a process was frozen
	unrecorded     []*request // their record is lost, but a running call or a waiting Ensure can store it again
	lostDuring     *request   // that running call
	hastenedAt     []int      // the versions of the record at which an operator has made a call due
	reliedOnLookup bool       // an operator has left it to Lookup to stop a second payment
	undelivered    *request   // its webhook has failed
	failureErased  bool       // a failover has undone the end of a failed record
	restoredLate   bool       // an operator has recorded a restore after the work had become due

	movedAt  int  // the number of commits, once an operator has explained the latest move
	moveLost bool // a failover has erased that statement, and no other has replaced it

	acting          admin.Kind // the operator's running action, until it has written the record
	givenUpAt       int        // the version of the record with which an operator has given up, while that holds
	calledAfterStop bool       // by an attempt that began after that

	waitUntil    time.Time // of the latest WaitError from a call
	calledInWait bool      // a call has begun before that time
	reported     bool      // Report has returned nil for a payment of unfinished work

	declineFound bool // by the latest search
	callOwed     bool // the latest fault is an accepted call-again, and no call has followed
	lastRejected bool // the provider has rejected the latest call

	promised    bool // Start or Ensure has stored the work, and no failover has erased it
	startErased bool // a failover has erased such work
	toldFailure bool // the client has got that answer
	wrongAnswer string
	unanswered  bool // Ensure has kept waiting for a record that has ended or gone
	endless     bool
}

func (h *history) faultCount() int {
	n := 0
	for _, count := range h.had {
		n += count
	}
	return n
}

// noteLoss marks the payments that a failover has put under an exception.
func (w *world) noteLoss(running *request) {
	requests := w.bank.all()
	if running != nil {
		requests = append(requests, running)
	}

	if w.version < w.givenUpAt {
		w.givenUpAt = 0
	}

	actionLost := slices.ContainsFunc(w.hastenedAt, func(at int) bool { return at >= w.version })
	for _, r := range slices.Concat(requests, w.unsent) {
		if r.version <= w.version {
			continue
		}
		w.lostCalls++
		r.version, r.lost = w.version+1, true // the next claim allows for it
		if actionLost && r.afterAction && r.excuse == "" {
			r.excuse = lostAction
		}
	}

	if w.record().State != "" {
		return
	}
	w.startErased = w.startErased || w.promised
	w.promised = false
	w.erasedInCall = w.erasedInCall || running != nil
	w.unrecorded, w.lostDuring = requests, running
	if running == nil {
		w.noteStop()
	}
}

// noteStop notes that no running call is left to store a lost record again.
func (w *world) noteStop() {
	if w.waiter() == nil {
		w.excuseIfLost(w.unrecorded)
	}
}

// noteRequest notes that a request begins. If the record is lost, nothing shows that its key was used.
func (w *world) noteRequest() {
	w.excuseIfLost(slices.Concat(w.unrecorded, w.unsent))
	if w.frozen > 0 && w.version == 0 {
		w.restarts++
	}
}

// noteResumed notes that the call r is running, so that it must store a lost record.
func (w *world) noteResumed(r *request) {
	if w.record().State == "" {
		w.unrecorded, w.lostDuring = append(slices.Clip(w.unrecorded), r), r
	}
}

func (w *world) excuseIfLost(requests []*request) {
	if len(requests) == 0 || w.record().State != "" {
		return
	}
	for _, r := range requests {
		r.excuse = lostRecord
	}
}

// noteRest notes that a process has done all that it will to store a lost record again. It must have done
// so if its own call has paid.
func (w *world) noteRest() {
	if len(w.unrecorded) == 0 || w.waiter() != nil && w.record().State == "" {
		return
	}
	w.excuseIfLost(slices.DeleteFunc(slices.Clone(w.unrecorded), func(r *request) bool { return r == w.lostDuring }))
	w.unrecorded, w.lostDuring = nil, nil
}

// excuseOf returns the name of the exception that covers the payment r, or "".
func (w *world) excuseOf(r *request) string {
	switch {
	case r.excuse == lostRecord, r.excuse == callAfterItsLag:
		return r.excuse

	// The other limits apply only to a failover that has erased the call, and two more faults.
	case !r.lost, w.faultCount() < 3:
		return ""
	case r.excuse != "":
		return r.excuse
	case slices.ContainsFunc(w.bank.all(), r.isEarlyCopyOf):
		return lostCopy
	case r.from != w.setting.release && r.from != w.process.release:
		return lostRelease
	}
	return ""
}

// noteAnswer checks what the client is told against the books of that moment. overtaken reports a
// failover during the request, which may have erased what the answer is about.
func (w *world) noteAnswer(reply string, err error, overtaken bool) {
	if w.tell {
		w.note("the client gets", describe(reply, err))
	}
	waits := w.setting.entry == viaDo || w.setting.entry == viaEnsure
	code := retrytype.CodeOf(err)
	paid := w.payments(true)

	switch {
	case !waits:
		w.promised = w.promised || err == nil && !overtaken
	case err == nil && !w.hasPaid(reply):
		w.wrongAnswer = "the client was told of a payment that was not made"
	case code == retrytype.CodeFailed, code == retrytype.CodeVoid:
		w.toldFailure = true
		if len(paid) > 0 && !(overtaken && w.failureErased) && !w.setting.givesUp() {
			w.wrongAnswer = "the client was told of a failure, but has paid"
		}
	case w.setting.entry == viaEnsure && code == retrytype.CodeInProgress && !overtaken:
		w.promised = true
	}
}

// payments returns what the provider has paid, and what it will pay once the late requests have arrived.
func (w *world) payments(withExceptions bool) []*request {
	final := provider{flaw: w.bank.flaw, books: slices.Clone(w.bank.books)}
	for _, r := range w.bank.underway {
		final.receive(new(*r))
	}
	return slices.DeleteFunc(final.books, func(r *request) bool { return r.declined || withExceptions && w.excuseOf(r) != "" })
}

func (w *world) hasPaid(reference string) bool {
	return slices.ContainsFunc(w.payments(false), func(r *request) bool {
		return r.reference == reference || w.setting.repeat == job
	})
}

// A verdict is the zero value if a run has kept every rule.
type verdict struct {
	rule, detail string
	exception    string // set instead, if the run keeps the rules only thanks to it
}

func (w *world) judge() verdict {
	if w.inert {
		return verdict{}
	}
	if v := w.judgeBooks(w.payments(true)); v.rule != "" {
		return v
	}
	if v := w.judgeReceipt(); v.rule != "" {
		return v
	}
	if v := w.judgeFreely(); v.rule != "" {
		return v
	}
	if v := w.judgeProgress(); v != (verdict{}) {
		return v
	}
	if v := w.judgeTimes(); v.rule != "" {
		return v
	}

	all := w.payments(false)
	excused := slices.IndexFunc(all, func(r *request) bool { return w.excuseOf(r) != "" })
	if excused >= 0 && w.judgeBooks(all).rule != "" {
		return verdict{exception: w.excuseOf(all[excused])}
	}
	if w.paidAfterFailure(w.payments(true)) {
		return verdict{exception: lostFailure}
	}
	if w.startErased && w.record().State == "" {
		return verdict{exception: lostStart}
	}
	return verdict{}
}

// paidAfterFailure reports whether the client was told of a failure, although the provider has then paid
// without an operator's request.
func (w *world) paidAfterFailure(paid []*request) bool {
	if w.setting.givesUp() { // its failure does not rule out an effect, but only a later success
		return w.toldFailure && w.record().State == retrytype.StateSucceeded
	}
	return w.toldFailure && len(paid) > 0 && w.accepted[string(admin.CallAgain)] == 0
}

func broken(rule, format string, args ...any) verdict {
	return verdict{rule: rule, detail: fmt.Sprintf(format, args...)}
}

func (w *world) judgeBooks(paid []*request) verdict {
	rec := w.record()
	calledAgain := w.accepted[string(admin.CallAgain)] > 0
	endedUnpaid := rec.State == "" || rec.State.Final() && rec.State != retrytype.StateSucceeded

	switch {
	case len(paid) > w.allowedEffects():
		return broken(tooManyEffects, "%d payments", len(paid))
	case w.setting.entry == viaDeadline && w.lastCallAt.After(epoch.Add(deadline)) && !calledAgain:
		return broken(tooManyEffects, "a call began after the deadline")
	case w.calledAfterStop:
		return broken(tooManyEffects, "a new attempt has called after an operator had given up")
	case w.skipsPause(paid):
		return broken(tooManyEffects, "a copy has not waited for its pause")
	case w.wrongAnswer != "":
		return broken(wrongState, "%s", w.wrongAnswer)
	case w.paidAfterFailure(paid) && !w.failureErased:
		return broken(wrongState, "the client was told of a failure, and has paid later")
	case rec.State == retrytype.StateSucceeded && !w.hasPaid(rec.Reference):
		return broken(wrongState, "SUCCEEDED as %q, which was not paid", rec.Reference)
	case endedUnpaid && len(paid) > 0 && !w.setting.givesUp(): // otherwise it may give up after an effect
		return broken(wrongState, "paid, but the state is %q", rec.State)
	}
	return verdict{}
}

// judgeReceipt checks that Commit has taken effect once if the operation has succeeded, and otherwise never.
// Under Freely, Abort must have taken effect once in any other end.
func (w *world) judgeReceipt() verdict {
	if w.setting.repeat == job {
		return verdict{}
	}

	var got, want string
	if row := must(receipts.Find(context.Background(), w.store, store.S(scope.Caller))); row != nil {
		got = row.replies
	}
	rec := w.record()
	if rec.State == retrytype.StateSucceeded {
		want = rec.Reference
	} else if rec.State.Final() && w.setting.repeat == freely {
		want = aborted
	}

	if got != want {
		return broken(wrongState, "the state is %q, but Commit and Abort have recorded %q instead of %q", rec.State, got, want)
	}
	return verdict{}
}

// skipsPause reports whether a single fault has made a copy under UpTo follow the first payment too soon.
// The pause is only the record's due time, so a further fault may shorten it.
func (w *world) skipsPause(paid []*request) bool {
	return w.faultCount() == 1 && len(paid) > 1 && paid[1].isEarlyCopyOf(paid[0])
}

func (r *request) isEarlyCopyOf(first *request) bool {
	return r.reference != first.reference && r.from.repeat == upTo && !r.beganAt.Before(first.beganAt) && r.beganAt.Sub(first.beganAt) < copyPause
}

func (w *world) allowedEffects() int {
	requested := w.accepted[string(admin.CallAgain)]
	switch {
	case w.setting.repeat == job: // a run that a failover overtakes uses no attempt
		return copies + requested + max(w.lostCalls, w.had[failover])
	case w.setting.repeat == freely:
		return copies + requested + w.lostCalls
	case w.setting.repeat == upTo && w.everHad(func(r release) bool { return r.search == noSearch }):
		return copies + requested
	}
	return 1 // under UpTo too, because a copy waits for a settled search
}

func (w *world) everHad(matches func(release) bool) bool {
	return slices.ContainsFunc(w.releases, matches)
}
