package payments

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/queue"
)

// contradict keeps a contradiction beside the effect and tells a person, once (case 25).
// Whoever's note is kept tells, and notes that they have told. Who finds the note without
// that mark does not know whether its owner still lives: while it is young a message is
// refused, so that it comes again; afterwards the owner is taken for dead, and the person
// is told. A crash after they were told and before the mark tells them twice. With a key
// the message is recorded with the note, in one transaction.
func (s *System) contradict(ctx context.Context, h report, by, name, says string, key *core.InboxKey) (effect.TransitionResult, error) {
	now := s.deps.Clock.Now()
	note := resolve.ConflictNote(name, by, h.source+" about "+h.finding.Ref+": "+says, now)
	keep := effect.TransitionParams{ID: h.id, To: effect.Succeeded, By: by, Now: now, Inbox: key, Note: note} // no From: it moves nothing
	out, err := h.about.engine.Transition(ctx, keep)
	if err != nil {
		return out, err
	}
	kept := out.Noted
	if out.Repeat { // the message was recorded; what spoke against us may not have been
		keep.Inbox = nil
		again, err := h.about.engine.Transition(ctx, keep)
		if err != nil {
			return out, err
		}
		kept = again.Noted
	}
	if !kept {
		if kept, err = s.untold(ctx, h, note, key != nil); err != nil || !kept {
			return out, err
		}
	}
	s.contradicted(string(h.id), note.Seen)
	s.openCase(ctx, string(h.id), note.Seen)
	told := &effect.Evidence{Name: toldName(note), Kind: effect.EvidenceAlert, By: note.By, Seen: "a person was told of the " + name, At: now}
	told.Seen = clip.Text(told.Seen, effect.MaxEvidenceSeen)
	_, _ = h.about.engine.Transition(ctx, effect.TransitionParams{ID: h.id, To: effect.Succeeded, By: by, Now: now, Note: told}) // failing is harmless: they are told twice
	return out, nil
}

// toldName names the mark of a contradiction that a person was told of.
func toldName(note *effect.Evidence) string {
	return clip.Name("told of "+note.Name, effect.MaxEvidenceName)
}

// untold reports whether a person has to be told of a contradiction whose note was there
// already. The error asks a message that may come again to do so.
func (s *System) untold(ctx context.Context, h report, note *effect.Evidence, again bool) (bool, error) {
	all, err := h.about.evidence.Evidence(ctx, h.id)
	if err != nil {
		return false, err
	}
	named := func(name string) int {
		return slices.IndexFunc(all, func(e effect.Evidence) bool { return e.Name == name })
	}
	at := named(note.Name)
	switch {
	case named(toldName(note)) >= 0:
		return false, nil
	case at < 0, // nothing was kept, so nobody was told
		all[at].By == note.By && all[at].At.Equal(note.At.Truncate(time.Microsecond)), // ours: its COMMIT had no answer
		note.At.Sub(all[at].At) > s.config.Deadline+s.config.Margin:
		return true, nil
	case again:
		return false, &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, RetryAfter: s.config.Margin,
			Message: "somebody else is telling of this message", Hint: "send it again"}
	}
	return false, nil
}

// alert tells a person that a payment or a refund stays UNKNOWN, or that the
// processor contradicts it.
func (s *System) alert(ctx context.Context, g effect.Guard, cause error) {
	if c, ok := errors.AsType[*resolve.Conflict](cause); ok {
		s.contradicted(string(g.ID), c.Seen)
		s.openCase(ctx, string(g.ID), c.Seen)
	}
	if g.State.Final() { // an answer that came after a verdict
		return
	}
	s.deps.Metrics.Add("retryproof_unknown_alerts_total", 1)
	s.deps.Log.Error("an outcome stays UNKNOWN: a person must look", "id", g.ID, "tries", g.Tries,
		"since", g.CreatedAt.Format(time.RFC3339), "error", cause)
}

// contradicted tells a person that the processor's record and ours disagree. Ours
// keeps its state: a wrong amount is no evidence of the right one.
func (s *System) contradicted(id, seen string) {
	s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	s.deps.Log.Error("the processor's record does not match ours: a person must look", "id", id, "seen", seen)
}

// openCase puts a contradiction on the list of what is parked, from which a person takes it when they have
// looked. One effect is one case. Failing is harmless: the log, the metric and the evidence have it too.
func (s *System) openCase(ctx context.Context, id, seen string) {
	if _, err := s.deps.Store.ParkedMessages.Park(ctx, inbox.Parked{Consumer: consumerConflicts, Message: queue.Message{ID: id, Type: "conflict"},
		Reason: seen, DeadLetteredAt: s.deps.Clock.Now()}); err != nil {
		s.deps.Log.Warn("a conflict is not on the list of what is parked", "id", id, "error", err)
	}
}
