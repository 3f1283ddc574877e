package idempotency

// One keyed request on the server, from its headers to its answer.
//
// It promises that nothing is written before the caller, the key and the meaning of the
// request are known; that the handler runs only for the owner of the claim; and that a
// client hears what repeats will hear, unless a part of the handler's own answer has left.
// It does not promise that a handler runs in time: the lease bounds the calls outside, see
// package deadline.
//
// A crash before the claim leaves nothing; one between the claim and the end leaves what
// effect.Config.Rerun decides about; one after the end leaves the answer to repeats.

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// Middleware runs keyed requests once. Safe for concurrent use.
type Middleware struct {
	engine  *effect.Engine
	config  Config
	private headerNames // never stored
}

// NewMiddleware returns a middleware on an engine of yours, or everything that is wrong with the
// configuration. See New, which makes one.
func NewMiddleware(engine *effect.Engine, c Config) (*Middleware, error) {
	if engine == nil {
		return nil, errors.New("idempotency: the engine is nil")
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	return &Middleware{engine: engine, config: c.withDefaults(), private: namesOf(slices.Concat(notRecorded, c.NotRecorded))}, nil
}

// Handler wraps a handler: a whole router, or one route of it.
func (m *Middleware) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !containsFold(m.config.Methods, r.Method) || m.config.Optional && len(r.Header.Values(HeaderKey)) == 0 {
			next.ServeHTTP(w, r)
			return
		}
		x := &keyed{Middleware: m, w: w, r: r, next: next}
		if err := x.read(); err != nil {
			x.refuse(err)
			return
		}
		if same := running(r.Context(), m.engine, x.ask.Scope); same != nil { // wrapped twice: it is claimed already
			inner := &exchange{value: x.meaning.Value, scope: x.ask.Scope, outer: exchangeFrom(r.Context()), same: same}
			next.ServeHTTP(w, x.forHandler(context.WithValue(r.Context(), exchangeKey{}, inner)))
			return
		}
		x.serve()
	})
}

// keyed is one request with a key.
type keyed struct {
	*Middleware
	w    http.ResponseWriter
	r    *http.Request
	next http.Handler

	// owner says that this request ran the effect: its own answer is no replay, also
	// when somebody else, a webhook perhaps, recorded the outcome first.
	owner   bool
	asked   time.Time // when the record was asked last
	ask     effect.Request
	body    []byte
	meaning Meaning
	// failed is the error of a handler of Keys.Tx.
	failed error
}

// read learns everything about the request before anything is written: the caller
// first, since one without rights must not learn whether a key exists (case 10).
func (x *keyed) read() error {
	c := x.config
	caller, err := x.caller(x.r)
	if err != nil {
		return err
	}
	key, err := retryproof.KeyFromHeader(x.r.Header.Values(HeaderKey))
	if err != nil {
		return err
	}
	now := x.engine.Config().Clock.Now()
	if c.Arrived != nil {
		x.ask.Arrived = c.Arrived(x.r)
	}
	if x.ask.Arrived.IsZero() || x.ask.Arrived.After(now) { // a stamp can shorten a lease, never stretch it
		x.ask.Arrived = now
	}
	if x.body, err = readBody(x.r, c.MaxBody); err != nil {
		return err
	}
	x.ask.Scope = retryproof.Scope{Endpoint: c.Endpoint(x.r), Caller: caller, Key: key}
	x.meaning, err = c.Read(x.withScope(x.r.Context()), x.body)
	if err != nil {
		return asRefusal(err, retryproof.CodeInvalid, "the request could not be understood")
	}
	x.ask.Fingerprint, x.ask.GuardID, x.ask.Row = x.meaning.Fingerprint, x.meaning.GuardID, x.meaning.Row
	if x.ask.GuardID == "" {
		x.ask.GuardID = retryproof.DeriveScoped("effect", x.ask.Scope)
	}
	x.ask.Render = c.rendered
	return nil
}

type scopeKey struct{}

// withScope is the request under ctx, for ScopeFrom.
func (x *keyed) withScope(ctx context.Context) *http.Request {
	return x.r.WithContext(context.WithValue(ctx, scopeKey{}, x.ask.Scope))
}

// ScopeFrom is the scope of the request that Config.Read or a handler is given: its endpoint, its
// caller and its key.
func ScopeFrom(ctx context.Context) retryproof.Scope {
	s, _ := ctx.Value(scopeKey{}).(retryproof.Scope)
	return s
}

func (x *keyed) caller(r *http.Request) (string, error) {
	caller, err := x.config.Caller(r)
	if err == nil && caller == "" {
		err = errors.New("the caller is empty")
	}
	if err != nil {
		return "", callerError(err)
	}
	return caller, nil
}

// callerError makes any error of Caller a refusal.
func callerError(err error) error {
	return asRefusal(err, retryproof.CodeUnauthorized, "the caller could not be authenticated")
}

// asRefusal gives a code to an error of the application's that has none of its own.
func asRefusal(err error, code retryproof.Code, message string) error {
	if own := retryproof.CodeOf(err); own != "" && own != retryproof.CodeUnknown {
		return err
	}
	return retryproof.Reject(code, message, err)
}

// serve begins the effect and runs it, or answers from the record.
func (x *keyed) serve() {
	if x.r.Context().Err() != nil {
		x.refuse(retryproof.Reject(retryproof.CodeUnavailable, "the client went away before anything ran", nil))
		return
	}
	d, attempt, err := x.begin()
	switch {
	case err != nil:
		x.refuse(err)
	case attempt == nil:
		x.replay(d)
	default:
		x.run(attempt)
	}
}

// begin claims without the client's cancellation, so that one who goes away
// between the claim and the run leaves no owner that never runs. Waiting ends
// with the client.
func (x *keyed) begin() (effect.Decision, *effect.Attempt, error) {
	config := x.engine.Config()
	ctx, cancel := config.Clock.WithTimeout(context.WithoutCancel(x.r.Context()), config.WriteTimeout)
	defer cancel()
	x.asked = config.Clock.Now()
	d, attempt, err := x.engine.Begin(ctx, x.ask)
	if err != nil || d.Verdict != effect.Busy {
		return d, attempt, err
	}
	wait, _ := PreferWait(x.r.Header.Values("Prefer"))
	if wait = min(wait, config.MaxWait).Truncate(time.Second); wait <= 0 {
		return d, nil, nil
	}
	x.w.Header().Set("Preference-Applied", "wait="+strconv.Itoa(int(wait/time.Second)))
	again := x.ask
	again.Wait = wait
	x.asked = config.Clock.Now()
	later, attempt, err := x.engine.Begin(x.r.Context(), again)
	if refused := x.callerStays(); refused != nil {
		return effect.Decision{}, nil, errors.Join(refused, giveUp(ctx, attempt))
	}
	if err != nil { // it was there a moment ago: that is still true
		return d, nil, nil
	}
	return later, attempt, nil
}

// callerStays asks for the caller once more after a wait: rights may have been
// withdrawn meanwhile (case 10). The body is put back for it: a caller may be known by
// a signature over it.
func (x *keyed) callerStays() error {
	caller, err := x.caller(x.forHandler(x.r.Context()))
	if err == nil && caller != x.ask.Scope.Caller {
		err = callerError(errors.New("the caller has changed"))
	}
	return err
}

// giveUp ends an attempt that must not run.
func giveUp(ctx context.Context, a *effect.Attempt) error {
	if a == nil {
		return nil
	}
	if !a.TookOver() {
		if free, err := a.Release(ctx); err != nil || free {
			return err
		}
	}
	_, err := a.Unknown(ctx) // an earlier owner may have done it
	return err
}

// run calls the handler as the effect's owner and ends the attempt, whatever way
// the handler leaves.
func (x *keyed) run(a *effect.Attempt) {
	state := &exchange{value: x.meaning.Value, engine: x.engine, scope: x.ask.Scope, outer: exchangeFrom(x.r.Context())}
	rec := newRecorder(x.w, x.config.MaxResponse)
	rec.head = x.r.Method == http.MethodHead
	ctx, cancel := a.Context(context.WithValue(x.r.Context(), exchangeKey{}, state))
	defer cancel()
	returned := false
	defer func() {
		rec.leave()
		state.over.Store(true)
		if _, ended := a.Ended(); !returned && !ended {
			// A panic or runtime.Goexit, of the handler or of Classify: it goes on, and
			// cuts the connection.
			_, _ = a.Unknown(ctx)
		}
	}()
	x.owner = true
	x.next.ServeHTTP(rec, x.forHandler(effect.NewContext(ctx, a)))
	defer rec.trailers()
	rec.finish()
	x.end(ctx, a, state, rec)
	returned = true
}

// end settles what the handler left open and answers.
func (x *keyed) end(ctx context.Context, a *effect.Attempt, state *exchange, rec *recorder) {
	if d, ended := a.Ended(); ended {
		x.answerSettled(d, rec)
		return
	}
	if x.ask.Transactional {
		x.endTransactional(ctx, a, state, rec)
		return
	}
	switch how := x.config.ending(state, a, rec.given()); how {
	case EndSucceeded, EndFailed:
		x.endFinal(ctx, a, x.final(how, rec.answer()), rec)
	case EndNotDone:
		x.endNotDone(ctx, a, rec)
	default:
		x.endUnknown(ctx, a, rec)
	}
}

// endFinal records the handler's answer as the last word, and sends it when it is what
// repeats will hear.
func (x *keyed) endFinal(ctx context.Context, a *effect.Attempt, f effect.Finish, rec *recorder) {
	until := x.answerEnd(x.engine.Config().Clock.Now())
	d, err := a.Finish(ctx, f)
	switch {
	case err != nil && x.ask.Transactional:
		x.undo(err, rec)
	case err == nil && a.Within():
		x.answerSettled(d, rec) // the handler's transaction recorded the answer, if it committed
	case err == nil && d.Response != nil && d.Key == nil:
		x.expires(rec, until)
		rec.send()
	default:
		x.respondFromRecord(d, err, rec)
	}
}

// endNotDone frees the key.
func (x *keyed) endNotDone(ctx context.Context, a *effect.Attempt, rec *recorder) {
	free, err := a.Release(ctx)
	if free {
		rec.send()
		return
	}
	var d effect.Decision
	if err == nil {
		d, err = a.Unknown(ctx) // another owner was faster: nothing is written, the record says what is so
	}
	x.respondFromRecord(d, err, rec)
}

// endUnknown leaves a pointer. The handler's own answer goes out only if it does not say
// more than is known.
func (x *keyed) endUnknown(ctx context.Context, a *effect.Attempt, rec *recorder) {
	d, err := a.Unknown(ctx)
	if (err != nil || d.Verdict == effect.NotFinal) && leavesOpen(rec.status) {
		rec.send()
		return
	}
	x.respondFromRecord(d, err, rec)
}

// final is what is recorded of an answer that is the last word.
func (x *keyed) final(how Ending, answer effect.Response) effect.Finish {
	state, id := effect.Succeeded, x.ask.GuardID
	if how == EndFailed {
		state = effect.Failed
	}
	answer.Header = x.recordable(answer.Header)
	if answer.BodyDropped {
		answer = withoutBody(answer, id, state)
	}
	return effect.Finish{State: state, Response: answer, Result: x.config.keep(answer, id, state)}
}

// leavesOpen reports a status that tells the client no more than that it is not
// known, or where to look.
func leavesOpen(status int) bool {
	return status >= 500 || status == http.StatusAccepted || status >= http.StatusMultipleChoices && status <= http.StatusSeeOther
}

// respondFromRecord answers with what the record says, since this attempt's own answer is
// not what repeats will hear. Too late for a client that has been sent it already.
func (x *keyed) respondFromRecord(d effect.Decision, err error, rec *recorder) {
	switch {
	case rec.sent:
	case err != nil:
		rec.withdraw()
		x.refuse(err)
	default:
		rec.withdraw()
		x.replay(d)
	}
}

// answerSettled answers for a handler that ended the attempt itself: with what it
// settled, since repeats get that too; else with what it wrote.
func (x *keyed) answerSettled(d effect.Decision, rec *recorder) {
	fresh := d.Verdict == effect.Replay && d.Response != nil && d.Key == nil // not somebody else's record
	until := x.answerEnd(x.asked)
	if fresh && (rec.sent || d.Response.Status == 0) {
		x.expires(rec, until)
	}
	switch {
	case rec.sent:
	case fresh && d.Response.Status != 0:
		rec.withdraw()
		setExpires(x.w.Header(), until)
		x.write(*d.Response)
	case d.Verdict == "" && rec.silent:
		x.refuse(retryproof.Reject(retryproof.CodeUnavailable, "the request was given up; nothing ran", nil))
	case fresh, d.Verdict == "", d.Verdict == effect.NotFinal && !rec.silent && leavesOpen(rec.status):
		rec.send()
	default:
		rec.withdraw()
		x.replay(d)
	}
}
