package payments

// How money is moved at the card processor, whether a card is charged or a charge is given back:
// one call under the effect's own key, then one settlement.
//
// It promises that the processor is called under that key only, while the lease and the
// processor's memory of the key hold, and that the settlement, its postings and its event are
// one transaction. It does not promise an outcome: without a definite answer the effect is
// UNKNOWN, and the resolver, a webhook or a person ends that.
//
// A crash before the call or during it leaves PENDING, which the next repeat runs again with
// the same key, or the sweep makes UNKNOWN; one after the settlement leaves the answer.

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/resolve"
)

// movement is one way of moving money: charges, or refunds.
type movement struct {
	direction
	s *System
	// what names one, "payment" or "refund"; part is that of its key at the processor.
	what, part string
	engine     *effect.Engine
	resolver   *resolve.Resolver
	evidence   resolve.Store
	// handler runs keyed requests once.
	handler http.Handler

	// A success is posted from one account to another, and announced by an event of this type.
	from, to, event string
	// unwanted gives the code with which an effect fails that is not to begin, "" for one that is. Defaults to
	// beginning all.
	unwanted func(ctx context.Context, g effect.Guard) string
	// refused is the code of the failure when the processor refuses the request as such.
	refused string
	// outcome is what a settlement writes to the row: the processor's name, and why it failed.
	outcome func(ref, code string) any
	// merge takes an outcome into the guard's row, from which render makes the answer.
	merge  func(g *effect.Guard, outcome any) error
	render func(effect.Guard) effect.Response
}

// direction is how the processor and the ledger are asked about charges, or about refunds.
type direction interface {
	// call asks the processor to move the money, under a key.
	call(ctx context.Context, key string, t transfer) (record, error)
	// find asks it for what it has done, and latest for what has become of a record that was not final.
	find(ctx context.Context, t transfer) ([]record, error)
	latest(ctx context.Context, t transfer, r record) (record, error)
	// theirs and ours list a page of what was made in [from, to).
	theirs(ctx context.Context, from, to time.Time, after string) (page []record, next string, err error)
	ours(ctx context.Context, from, to time.Time, after transfer) ([]transfer, error)
	// get reads one of ours.
	get(ctx context.Context, id retryproof.ID) (t transfer, found bool, err error)
}

// compose makes the parts of a movement.
func (s *System) compose(m *movement, records effect.Store, keyed idempotency.Config, seen func(effect.Observation), asked func(string, effect.Guard)) error {
	m.s = s
	engine := s.config.engine()
	engine.Clock, engine.Rand, engine.Observe = s.deps.Clock, s.deps.Rand, seen
	var err error
	if m.engine, err = effect.New(records, engine); err != nil {
		return err
	}
	keyed.Arrived, keyed.Render, keyed.MaxBody = s.deps.Arrived, m.render, s.config.MaxBody
	middleware, err := idempotency.NewMiddleware(m.engine, keyed)
	if err != nil {
		return err
	}
	m.handler = middleware.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.serveOwner(w, r, m) }))
	questions := s.config.questions()
	questions.Alert, questions.Clock, questions.Rand, questions.Observe, questions.Ref = s.alert, s.deps.Clock, s.deps.Rand, asked, refIn
	ask, err := resolve.AskRemote(m, s.config.ask(s.deps.Clock))
	if err != nil {
		return err
	}
	m.resolver, err = resolve.New(m.engine, m.evidence, ask, m.render, questions)
	return err
}

// serveOwner runs a movement that this request owns. The settlement stores the answer; the middleware
// serves it.
func (s *System) serveOwner(w http.ResponseWriter, r *http.Request, m *movement) {
	a := effect.FromContext(r.Context())
	_, err := s.move(r.Context(), m, a)
	if err == nil {
		return
	}
	if retryproof.OutcomeOf(err) == retryproof.NotDone {
		s.deps.Log.Warn("the card processor took no request", "id", a.ID(), "error", err)
	} else {
		s.deps.Log.Error("an outcome could not be recorded; the sweep will", "id", a.ID(), "error", err)
	}
	idempotency.ProblemOf(err).Write(w)
}

// move runs one attempt: the outside call, then one settlement. A call that ends without a
// definite answer leaves UNKNOWN and a pointer.
func (s *System) move(ctx context.Context, m *movement, a *effect.Attempt) (effect.Decision, error) {
	callCtx, cancel := a.Context(ctx)
	defer cancel()
	g := a.Guard()
	if m.unwanted != nil && !a.TookOver() { // an earlier owner may have begun it
		if code := m.unwanted(callCtx, g); code != "" {
			return a.Finish(ctx, m.answered(g, effect.Finish{State: effect.Failed, Row: m.outcome("", code)}))
		}
	}
	if !s.mayCall(a) {
		return a.Unknown(ctx)
	}
	t, r, err := m.send(callCtx, a.Key(m.part), g)
	switch {
	case err == nil:
		if found := m.finding(t, r); found.Differs == "" && found.State.Final() {
			return s.conclude(ctx, a, report{id: g.ID, source: "the answer to an attempt", about: m, finding: found})
		}
	case !a.TookOver() && refusedForGood(err):
		return a.Finish(ctx, m.answered(g, effect.Finish{State: effect.Failed, Row: m.outcome("", m.refused)}))
	case !a.TookOver() && retryproof.OutcomeOf(err) == retryproof.NotDone:
		return effect.Decision{}, notSent(ctx, err)
	}
	s.deps.Log.Info("the card processor gave no definite answer", m.what, g.ID, "error", err)
	return a.Unknown(ctx)
}

// mayCall reports whether the processor may be called: no new side effect begins at the deadline
// or later, and a key that the processor may have forgotten is looked up, not repeated.
func (s *System) mayCall(a *effect.Attempt) bool {
	now, forgotten := s.deps.Clock.Now(), a.Guard().CreatedAt.Add(s.config.PSPWindow-s.config.PSPWindowMargin)
	return !clock.TooLate(a.Until(), now) && !clock.TooLate(forgotten, now)
}

// refusedForGood reports that the processor refused the request as such, so that no repeat of it
// can move money. It settles an effect only when the request was the first under its key: the
// refusal of a repeat says nothing about what went before.
func refusedForGood(err error) bool {
	return retryproof.OutcomeOf(err) == retryproof.NotDone &&
		slices.Contains([]retryproof.Code{retryproof.CodeInvalid, retryproof.CodePermanent}, retryproof.CodeOf(err))
}

// notSent frees the key of a request that the processor certainly did not take: it was not
// reached, or it refused before it looked. Leaving it UNKNOWN would let the resolver
// charge a buyer who has given up meanwhile.
func notSent(ctx context.Context, cause error) error {
	idempotency.NotDone(ctx)
	wait := time.Second
	if e, ok := errors.AsType[*retryproof.Error](cause); ok && e.RetryAfter > 0 {
		wait = e.RetryAfter
	}
	return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, RetryAfter: wait, Err: cause,
		Message: "the card processor cannot be reached, or refuses requests", Hint: "nothing ran; send it again with the same key"}
}

// answered adds the answer that the caller gets, and repeats of the request.
func (m *movement) answered(g effect.Guard, f effect.Finish) effect.Finish {
	g.State = f.State
	if m.merge(&g, f.Row) == nil { // an outcome of its own
		f.Response = m.render(g)
	}
	return f
}

// send makes the call, as a part of the effect's trace.
func (m *movement) send(ctx context.Context, key string, g effect.Guard) (t transfer, r record, err error) {
	t = transferIn(g)
	ctx, end := m.s.deps.Tracer.Start(ctx, "processor "+m.what, t.trace)
	defer func() { end(err) }()
	if t, err = m.s.withPayment(ctx, t); err == nil {
		r, err = m.call(ctx, key, t)
	}
	return t, r, err
}

// Repeat implements resolve.Remote: the same call again.
func (m *movement) Repeat(ctx context.Context, g effect.Guard) (resolve.Finding, error) {
	t, r, err := m.send(ctx, g.Key(m.part), g)
	if err == nil && !r.state.Final() {
		r, err = m.latest(ctx, t, r) // the key keeps saying "processing", whatever happened since
	}
	if err != nil {
		return resolve.Finding{}, err
	}
	return m.finding(t, r), nil
}

// LookUp implements resolve.Remote.
func (m *movement) LookUp(ctx context.Context, g effect.Guard) ([]resolve.Finding, error) {
	t, err := m.s.withPayment(ctx, transferIn(g))
	if err != nil {
		return nil, err
	}
	found, err := m.find(ctx, t)
	return each(found, func(r record) resolve.Finding { return m.finding(t, r) }), err
}

// report is what the processor says about an effect of ours, in a message or in an answer.
type report struct {
	id retryproof.ID
	// source says in what it said so: "a webhook".
	source  string
	about   *movement
	finding resolve.Finding
}

// conclude settles an attempt by a definite answer: it is evidence, even when it comes so
// late that somebody else has the effect by now. While that one knows nothing, the answer
// settles it; when they have recorded something else, a person's verdict perhaps, it is
// told and kept.
func (s *System) conclude(ctx context.Context, a *effect.Attempt, r report) (effect.Decision, error) {
	f := r.about.answered(a.Guard(), r.finding.Finish)
	d, err := a.Finish(ctx, f)
	if err != nil || d.Guard != nil && d.Guard.ChangedBy == a.Owner() {
		return d, err
	}
	now := s.deps.Clock.Now()
	late := effect.TransitionParams{ID: r.id, From: []effect.State{effect.Unknown}, To: f.State, By: a.Owner(), Now: now, Row: f.Row,
		Postings: f.Postings, Events: f.Events,
		Evidence: resolve.VerdictNote("attempt-"+a.Owner(), r.source+" gave "+r.finding.Ref+": "+string(r.finding.State), now)}
	out, lateErr := r.about.engine.Transition(ctx, late)
	switch {
	case lateErr != nil || out.Guard == nil:
		s.deps.Log.Error("a late answer could not be kept", "id", r.id, "error", lateErr)
	case out.Moved:
		_, _ = r.about.engine.Rewrite(ctx, *out.Guard, f.Response) // failing is harmless: pointers are rendered
	case out.Guard.State.Final():
		name, says := r.finding.Against(out.Guard.State, refIn(*out.Guard))
		if says == "" {
			break
		}
		if _, err := s.contradict(ctx, r, "attempt-"+a.Owner(), name, says, nil); err != nil {
			s.deps.Log.Error("a contradiction could not be kept", "id", r.id, "error", err)
		}
	}
	return d, nil // PENDING: its new owner asks with the same key
}
