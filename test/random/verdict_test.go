package random

// This file has the operator's decisions on single jobs, right or wrong, and says which wrong ones
// the library had no way to reject.

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

// A decision is a resolution or "call again" that the library has not rejected.
type decision struct {
	admin.Command
	at time.Time

	// wrong reports that the provider's books contradicted it when it was made. One that was only
	// early excuses nothing, because the library knows which calls may still arrive.
	wrong bool

	// checkable reports that the library had a search or a reply to compare it with.
	checkable bool

	reopens bool      // it calls a job again that had failed
	doneAt  time.Time // zero unless the library has reported it as done
}

func (d *decision) denies() bool {
	return d.Outcome == retrytype.StateFailed || d.Outcome == retrytype.StateVoid
}

func (d *decision) callsAgain() bool { return d.Kind == admin.CallAgain }

func (f facts) denied() bool { return slices.ContainsFunc(f.decisions, (*decision).denies) }

func (f facts) calledAgain() (times int) {
	for _, d := range f.decisions {
		if d.callsAgain() {
			times++
		}
	}
	return times
}

// reopenedAfter reports whether the job had failed, and an operator's "call again" may have taken that
// back only after the request of r was sent. If the failure has followed a call, r cannot precede that.
func (f facts) reopenedAfter(r response) bool {
	return slices.ContainsFunc(f.decisions, func(d *decision) bool {
		if len(f.calls) > 0 && r.at.Before(f.calls[0].began) && f.calls[0].began.Before(d.at) {
			return false
		}

		reportedDone := !d.doneAt.IsZero() && r.sentAt.After(d.doneAt)
		called := slices.ContainsFunc(f.calls, func(c call) bool { return c.began.After(d.at) && c.began.Before(r.sentAt) })
		return d.reopens && !reportedDone && !called
	})
}

// decide submits a resolution or "call again", and shows it to the oracle.
func (w *world) decide(j *job, c admin.Command) admin.ActionStatus {
	v := w.view(j)
	d := &decision{Command: c, at: time.Now(), checkable: v.provider.searchable}
	if c.Outcome == retrytype.StateSucceeded {
		d.wrong = !v.charged()
	} else {
		d.wrong = v.charged()
		d.checkable = d.checkable || v.recordRefutes(c)
	}
	d.reopens = d.callsAgain() && v.record.State == retrytype.StateFailed
	j.note(func(f *facts) { f.decisions = append(f.decisions, d) })

	status := w.act(c)
	if status == admin.Done {
		j.note(func(*facts) { d.doneAt = time.Now() })
	}
	if status == admin.Failed {
		j.note(func(f *facts) {
			f.decisions = slices.DeleteFunc(f.decisions, func(other *decision) bool { return other == d })
		})
	}
	if status != admin.Done || d.callsAgain() {
		return status
	}

	w.checkEnded(j, "the resolution")
	if !d.denies() || len(j.seen().effects) > 0 || w.has(failover, restores) || w.realTime {
		return status
	}
	for _, c := range j.seen().calls {
		healthy := c.by.undisturbedSince(c.began.Add(-20 * time.Second))
		if c.result == callRunning && healthy && j.seen().calledAgain() == 0 {
			w.violate(unfounded, j, "it was resolved as not done during a call of the healthy %s", c.by)
		}
	}
	return status
}

// recordRefutes reports whether the job's record must have evidence against c, which claims that the
// job had no effect.
func (v view) recordRefutes(c admin.Command) bool {
	if v.api == viaMiddleware || v.world.has(failover, restores) {
		return false
	}
	if v.world.hasConflict(v.id) {
		return true
	}

	acknowledged := slices.ContainsFunc(v.calls, func(c call) bool {
		return c.waits && time.Since(c.ended) > time.Second && c.by.undisturbedSince(c.began)
	})
	if !acknowledged || v.misjudged() {
		return false
	}

	// Once the buyer's time is up, the provider may have declined the call.
	return c.Outcome != retrytype.StateFailed || time.Until(v.effects[0].readyAt) > clockError
}

func (w *world) hasConflict(id retrytype.ID) bool {
	history, _ := w.console().Evidence(background, id) // the record may not exist
	return slices.ContainsFunc(history, func(e admin.Evidence) bool { return e.Kind == "conflict" })
}

// excuseFor returns why the library could not prevent the harm of d, or "".
func (v view) excuseFor(d *decision) excuse {
	switch {
	case d.Force && d.callsAgain() && v.provider.maxCalls > 0: // it need not wait for the search
		return forcedDecision
	case !d.wrong:
		return ""
	case d.Force && !v.searchRefutes(d):
		return forcedDecision
	case !d.checkable:
		return uncheckedDecision
	case d.Outcome == retrytype.StateFailed && v.commitRan && v.world.hasConflict(v.id):
		return overruledReply
	}
	return ""
}

// searchRefutes reports whether a search must have shown an outcome against d, which no force overrules.
func (v view) searchRefutes(d *decision) bool {
	if !v.provider.searchable || !v.searchFailedAt.Before(d.at) || v.mayShowOldDecline() {
		return false
	}
	if d.Outcome != retrytype.StateSucceeded {
		return true // it has to wait until the search shows every call
	}
	return len(v.effects) > 0 && v.effects[0].shownAt.Before(d.at)
}

// misjudged reports whether an operator has recorded a wrong outcome that the library had to accept.
func (v view) misjudged() bool {
	if v.orphaned() {
		return true
	}
	return slices.ContainsFunc(v.decisions, func(d *decision) bool {
		return !d.callsAgain() && v.excuseFor(d) != ""
	})
}

// orphaned reports whether the database has lost a follow-up, and a wrong resolution of its parent
// is why nothing starts it again.
func (v view) orphaned() bool {
	if v.parent == nil || !v.rewound || v.record.ID != "" {
		return false
	}
	return v.world.view(v.parent).misjudged()
}

// requestedCopies returns how many copies an operator has asked for that the library had to send.
func (v view) requestedCopies() (n int) {
	// Another decline does no harm, and UpTo accepts a copy without waiting for the original.
	harmless := v.declined || v.acceptsCopies()
	for _, d := range v.decisions {
		if !d.callsAgain() {
			continue
		}
		if harmless || v.excuseFor(d) != "" {
			n++
		}
	}
	return n
}

// resolve looks a job up at its provider, and records what it finds there. This operator is hasty,
// and does not check first whether a call is running.
func (w *world) resolve(v view) admin.ActionStatus { return w.resolveWith(v, v.typedReply) }

// resolveWith is like resolve, but takes a success's reply from reply.
func (w *world) resolveWith(v view, reply func() json.RawMessage) admin.ActionStatus {
	c := command(admin.Resolve, string(v.record.ID))
	switch effects := v.seen().effects; {
	case len(effects) == 0:
		c.Outcome = oneOf(w, retrytype.StateVoid, retrytype.StateFailed)
	case v.declined:
		c.Outcome = retrytype.StateFailed
		c.Force = v.mayShowOldDecline()
	default:
		c.Outcome, c.Reply = retrytype.StateSucceeded, reply()
	}
	return w.decide(v.job, c)
}

// foundReceipt returns the receipt that an operator finds for a success. Without one, it is another job's.
func (v view) foundReceipt() receipt {
	if effects := v.seen().effects; len(effects) > 0 && !v.declined {
		return effects[0].receipt
	}
	return receipt{Reference: "mistaken", Amount: v.Amount + v.Tip}
}

// completeReply returns what a careful operator enters for a success.
func (v view) completeReply() json.RawMessage {
	if v.api == viaMiddleware {
		return must(json.Marshal(map[string]any{"status": http.StatusOK, "body": bookingOf(v.foundReceipt())}))
	}
	return must(json.Marshal(v.foundReceipt()))
}

// typedReply is like completeReply, but sometimes lacks the amount.
func (v view) typedReply() json.RawMessage {
	if v.api != viaMiddleware && v.world.fault(resolutions, 20) {
		return must(json.Marshal(receipt{Reference: v.foundReceipt().Reference}))
	}
	return v.completeReply()
}

// anyCommand returns an action on a record, chosen without a look at it. A success lacks its reply.
func (w *world) anyCommand(id retrytype.ID) admin.Command {
	c := command(admin.Resolve, string(id))
	if w.chance(50) {
		c.Outcome = oneOf(w, retrytype.StateVoid, retrytype.StateFailed, retrytype.StateSucceeded)
	} else {
		c.Kind = oneOf(w, admin.CallAgain, admin.CallAgain, admin.CallAgain,
			admin.Retry, admin.Cancel, admin.Dismiss, admin.DismissFailure)
	}
	if c.Kind == admin.Resolve || c.Kind == admin.CallAgain {
		c.Force = w.sometimes(forcing, 60)
	}
	return c
}

// blunderAnywhere tries any action on a job in any state.
func (w *world) blunderAnywhere() {
	state := oneOf(w, oneOf(w, states...), retrytype.StateUnknown)
	views := slices.DeleteFunc(w.observe(), func(v view) bool {
		return v.record.State != state || v.provider == nil
	})
	if len(views) > 0 {
		w.blunder(oneOf(w, views...))
	}
}

// blunder tries any action on a job, and sometimes several.
func (w *world) blunder(v view) {
	c := w.anyCommand(v.record.ID)
	if c.Outcome == retrytype.StateSucceeded {
		c.Reply = v.typedReply()
	}

	if c.Kind == admin.Resolve || c.Kind == admin.CallAgain {
		w.decide(v.job, c)
	} else {
		v.note(func(f *facts) {
			f.canceled = f.canceled || c.Kind == admin.Cancel
			f.hurried = f.hurried || c.Kind == admin.Retry
		})
		w.act(c)
	}

	if w.chance(40) {
		time.Sleep(w.faultDuration(10 * time.Second))
		w.blunder(v)
	}
}
