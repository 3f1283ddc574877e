package resolve

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
)

// Verdict is a decision about an UNKNOWN effect that comes from elsewhere: from a named
// person, when no machine can find evidence, or from a reconciliation.
type Verdict struct {
	ID core.ID
	// Finish is what to record. State is Succeeded, Failed, or Void when the person
	// vouches that the effect never ran and never will.
	Finish effect.Finish
	// By names who decides, such as "operator alice", Reason says why. Both are kept as
	// evidence; neither may be empty.
	By, Reason string
}

// MaxBy and MaxReason bound a verdict's texts, in bytes.
const (
	MaxBy     = 200
	MaxReason = 1000
)

// Check returns everything that is wrong with the verdict at once.
func (v Verdict) Check() error {
	var problems []string
	refuse := func(is bool, message string) {
		if is {
			problems = append(problems, message)
		}
	}
	refuse(v.ID == "", "the verdict names no effect")
	refuse(v.Finish.State != effect.Succeeded && v.Finish.State != effect.Failed && v.Finish.State != effect.Void,
		fmt.Sprintf("a verdict is SUCCEEDED, FAILED or VOID, not %q", v.Finish.State))
	refuse(v.By == "" || len(v.By) > MaxBy, fmt.Sprintf("a verdict needs the name of who gives it, of 1 to %d bytes", MaxBy))
	refuse(v.Reason == "" || len(v.Reason) > MaxReason, fmt.Sprintf("a verdict needs a reason of 1 to %d bytes", MaxReason))
	refuse(!isText(v.By) || !isText(v.Reason), "the name and the reason must be text without control characters")
	refuse(v.Finish.State != effect.Succeeded && len(v.Finish.Events)+len(v.Finish.Postings) > 0, "only a SUCCEEDED verdict has events and postings")
	if len(problems) == 0 {
		return nil
	}
	// In the message, since a problem document shows no cause.
	return core.Reject(core.CodeInvalid, "the verdict is refused: "+strings.Join(problems, "; "), nil)
}

func isText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) && r != '\n' })
}

// Decide applies a verdict: a compare-and-set from UNKNOWN, with the evidence in the
// same transaction. One that says SUCCEEDED counts at once; one that says FAILED or VOID
// only when nobody is asking the other side at the moment, since that question may be
// what makes it happen: it takes the lease first. What is learned later and speaks
// against a verdict is kept and told. The same verdict of the same decider again is not
// an error and changes nothing.
//
// Errors: NotDone with CodeInvalid, with CodeNotFound, with CodeInProgress and a
// RetryAfter while somebody asks, or with CodeStateChanged when the effect is not UNKNOWN by
// now; nothing was changed then, the guard says what it is, and the message too. Unknown
// with CodeUnknown: give the verdict again.
func (r *Resolver) Decide(ctx context.Context, v Verdict) (effect.Guard, error) {
	if err := v.Check(); err != nil {
		return effect.Guard{}, err
	}
	now, by, f := r.config.Clock.Now(), v.By, v.Finish
	settle := effect.TransitionParams{ID: v.ID, From: []effect.State{effect.Unknown}, To: f.State, By: by,
		Now: now, Result: f.Result, Row: f.Row, Postings: f.Postings, Events: f.Events,
		Evidence: &effect.Evidence{Name: verdictName, Kind: effect.EvidenceVerdict, By: by, Seen: v.Reason, At: now}}
	if f.State != effect.Succeeded {
		settle.Fenced = true
		if g, err := r.leaseFor(ctx, v.ID, v.By); err != nil {
			return g, err
		}
	}
	out, err := r.engine.Transition(ctx, settle)
	if err != nil {
		return effect.Guard{}, err
	}
	g := out.Guard
	if out.Moved {
		r.config.Observe(ObservedDecided, *g)
	} else if g == nil || g.State != f.State || g.ChangedBy != by {
		return notUnknown(g)
	}
	if g.State != effect.Void { // there the guard answers; there is nothing to render
		// Failing is harmless: the claim is a pointer, and repeats are rendered.
		_, _ = r.engine.Rewrite(ctx, *g, r.render(*g))
	}
	return *g, nil
}

// notUnknown says why nothing has moved.
func notUnknown(g *effect.Guard) (effect.Guard, error) {
	if g == nil {
		return effect.Guard{}, core.Reject(core.CodeNotFound, "there is no such effect", nil)
	}
	return *g, core.Reject(core.CodeStateChanged, fmt.Sprintf("it is %s by now, not UNKNOWN; nothing was changed", g.State), nil)
}

// AskSoon makes an UNKNOWN effect due, so that the next step of a resolver asks about it, and keeps who
// wanted that. Errors are those of Decide.
func (r *Resolver) AskSoon(ctx context.Context, id core.ID, by string) (effect.Guard, error) {
	g, err := r.leaseFor(ctx, id, by)
	if err != nil {
		return g, err
	}
	now := r.config.Clock.Now()
	out, err := r.engine.Transition(ctx, effect.TransitionParams{ID: id, From: []effect.State{effect.Unknown}, To: effect.Unknown, By: by, Fenced: true,
		Now: now, NextAt: now, Evidence: ActNote(by, "wanted the other side to be asked again", now)})
	switch {
	case err != nil:
		return effect.Guard{}, err
	case !out.Moved:
		return notUnknown(out.Guard)
	}
	return *out.Guard, nil
}

// ActNote is the evidence of what a person did about an effect without settling it.
func ActNote(by, did string, at time.Time) *effect.Evidence {
	return &effect.Evidence{Name: "act " + at.UTC().Format(time.RFC3339Nano) + " " + clip.Name(by, MaxBy), Kind: effect.EvidenceAct, By: by,
		Seen: clip.Text(did, effect.MaxEvidenceSeen), At: at}
}

// leaseFor takes the lease of an UNKNOWN effect, so that nobody asks about it while a person
// decides. Any other state is left to the settlement, which refuses it.
func (r *Resolver) leaseFor(ctx context.Context, id core.ID, by string) (effect.Guard, error) {
	// A settlement from no state moves nothing and shows what is there.
	seen, err := r.engine.Transition(ctx, effect.TransitionParams{ID: id, To: effect.Unknown, By: by, Now: r.config.Clock.Now()})
	if err != nil || seen.Guard == nil || seen.Guard.State != effect.Unknown {
		return effect.Guard{}, err
	}
	g := *seen.Guard
	_, mine, err := r.engine.Lease(ctx, g, by, r.config.Lease)
	if err != nil || mine {
		return g, err
	}
	wait := effect.AskAgain(g.Until, r.config.Clock.Now(), r.config.Lease, r.engine.Config().Margin)
	return g, &core.Error{Outcome: core.NotDone, Code: core.CodeInProgress, RetryAfter: wait,
		Message: "the other side is being asked about it at this moment", Hint: "nothing was changed; try again"}
}
