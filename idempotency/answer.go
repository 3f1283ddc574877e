package idempotency

// The answers that the middleware gives itself: replays, "not final yet" and refusals.

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// replay answers without running anything.
func (x *keyed) replay(d effect.Decision) {
	c := x.config
	if (d.Verdict == effect.Replay || d.Verdict == effect.NotFinal) && c.Authorize != nil {
		if err := c.Authorize(x.r, d); err != nil {
			x.refuse(callerError(err))
			return
		}
	}
	switch d.Verdict {
	case effect.Replay:
		x.replayFinal(d)
	case effect.NotFinal:
		x.notFinal(d.Guard)
	case effect.Mismatch:
		x.reused(d)
	default:
		x.refuse(d.Err())
	}
}

func (x *keyed) replayFinal(d effect.Decision) {
	var a effect.Response
	switch {
	case d.Response != nil && d.Response.Status != 0:
		a = *d.Response
	case d.Guard != nil:
		a = x.config.rendered(*d.Guard)
	default: // recorded without HTTP, and the guard was not read
		a = x.config.rendered(effect.Guard{ID: x.ask.GuardID, Scope: x.ask.Scope, State: cmp.Or(d.State, effect.Succeeded)})
	}
	h := x.w.Header()
	a, readable := forClient(x.r.Header, a, x.config.MaxResponse)
	if !readable {
		a.Body, a.BodyDropped = nil, true // kept, and not for this client
	}
	if a.BodyDropped && bodyAllowed(a.Status) {
		if len(a.Body) == 0 {
			a = withoutBody(a, x.ask.GuardID, d.State)
		}
		h.Set(HeaderBody, "not-kept")
	}
	if !x.owner {
		h.Set(HeaderReplayed, "true")
	}
	switch {
	case d.Key != nil && !d.Key.ExpiresAt.IsZero():
		setExpires(h, d.Key.ExpiresAt)
	case d.Key != nil && d.CompleteKey, x.owner: // the claim has just been filled
		setExpires(h, x.answerEnd(x.asked))
	}
	x.write(a)
}

// notFinal answers with the state of an effect that is not final yet.
func (x *keyed) notFinal(found *effect.Guard) {
	g := effect.Guard{ID: x.ask.GuardID, Scope: x.ask.Scope, State: effect.Unknown}
	if found != nil {
		g = *found
	}
	a := x.config.rendered(g)
	h := x.w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("Retry-After", "1")
	if x.config.Location != nil {
		if at := x.config.Location(g); at != "" {
			h.Set("Location", at)
		}
	}
	x.write(a)
}

// refuse answers with a problem document. Nothing is stored.
func (x *keyed) refuse(err error) { x.tell(ProblemOf(err)) }

// tell answers with a problem.
func (x *keyed) tell(p Problem) {
	x.fit()
	if p.Status == http.StatusUnauthorized && x.config.Challenge != "" {
		x.w.Header().Set("WWW-Authenticate", x.config.Challenge)
	}
	if p.Code == retryproof.CodeInProgress || p.Code == retryproof.CodeUnknown {
		p.Effect = x.ask.GuardID
	}
	p.Write(x.w)
}

// answerEnd is when an answer that is recorded at a moment, or after it, expires at
// the earliest.
func (x *keyed) answerEnd(at time.Time) time.Time { return at.Add(x.engine.Config().ResponseTTL) }

// expires says how long the answer is kept. One whose header has left says so in a
// trailer: when it left, nobody knew whether there would be a record.
func (x *keyed) expires(rec *recorder, at time.Time) {
	if rec.sent {
		x.w.Header().Set(http.TrailerPrefix+HeaderExpires, httpDate(at))
		return
	}
	setExpires(rec.decided, at)
}

func setExpires(h http.Header, at time.Time) { h.Set(HeaderExpires, httpDate(at)) }

// reused refuses another request under a key, and says how the first one ended and what to
// do: whoever has forgotten it could only guess (case 78).
func (x *keyed) reused(d effect.Decision) {
	c := x.config
	p := ProblemOf(d.Err())
	if c.Authorize != nil && c.Authorize(x.r, d) != nil { // as little as of its answer
		x.tell(p)
		return
	}
	var state effect.State
	var first retryproof.Fingerprint
	ended := ""
	switch g := d.Guard; {
	case g != nil:
		if first, state = g.Fingerprint, g.State; state.Final() && c.Ended != nil {
			ended = c.Ended(*g)
		}
	case d.Key != nil:
		if first = d.Key.Fingerprint; d.Key.Response != nil {
			state = d.Key.Response.State
		}
	}
	hint := "the first one has no outcome yet: ask for it, with its own contents, before you use a new key"
	switch state {
	case effect.Failed:
		hint = cmp.Or(ended, "the first one was refused for good") + ": a corrected request needs a new key"
	case effect.Succeeded:
		hint = cmp.Or(ended, "the first one is done") + ": take a new key only if you want another"
	}
	if readAs := x.meaning.ReadAs; readAs != nil && readAs(first) != "" { // that may be why a repeat is not the same
		hint += "; the first request was read as " + readAs(first)
	}
	p.Detail += " (" + hint + ")"
	if p.Effect = x.ask.GuardID; state.Final() {
		p.FirstState = state
	}
	x.tell(p)
}

// write writes a recorded or rendered answer, in a form that the client can read where
// that is possible.
func (x *keyed) write(a effect.Response) {
	x.fit()
	a, _ = forClient(x.r.Header, a, x.config.MaxResponse)
	h := x.w.Header()
	x.show(h, a)
	if bodyAllowed(a.Status) {
		h.Set("Content-Length", strconv.Itoa(len(a.Body)))
	}
	x.w.WriteHeader(a.Status)
	if bodyAllowed(a.Status) {
		_, _ = x.w.Write(a.Body) // the client is gone: the record stays
	}
}

// fit sets what must fit each asker on an answer that no handler gives.
func (x *keyed) fit() {
	if own := x.config.ForAsker; own != nil {
		own.ServeHTTP(x.w, x.r)
	}
}

// bodyHeaders describe a body, and go with it.
var bodyHeaders = []string{
	"Accept-Ranges", "Content-Digest", "Content-Disposition", "Content-Encoding", "Content-Language", "Content-Location",
	"Content-Md5", "Content-Range", "Content-Type", "Digest", "Etag", "Last-Modified", "Repr-Digest",
}

// withoutBody stands in for an answer whose body was not kept: same status, same
// headers, and a body that names the effect and its state, when that is known
// (case 1).
func withoutBody(a effect.Response, id retryproof.ID, state effect.State) effect.Response {
	header := without(a.Header, bodyHeaders...)
	header["Content-Type"] = []string{"application/json"}
	return effect.Response{Status: a.Status, Header: header, Body: stateJSON(id, state, "not-kept"), BodyDropped: true}
}

func stateJSON(id retryproof.ID, state effect.State, body string) []byte {
	text, _ := json.Marshal(struct { // strings only: it cannot fail
		ID    retryproof.ID `json:"id"`
		State effect.State  `json:"state,omitempty"`
		Body  string        `json:"body,omitempty"`
	}{id, state, body})
	return append(text, '\n')
}

// keptAnswer is the form of an answer in Guard.Result. The member name keeps it
// apart from what a handler may leave there itself.
type keptAnswer struct {
	Response *effect.Response `json:"idempotency_answer"`
}

// keep is the answer for Guard.Result: whole when it fits, else without its body,
// else nothing.
func (c Config) keep(a effect.Response, id retryproof.ID, state effect.State) []byte {
	if text, ok := c.fits(a); ok {
		return text
	}
	if a.BodyDropped || len(a.Body) == 0 {
		return nil
	}
	text, _ := c.fits(withoutBody(a, id, state))
	return text
}

func (c Config) fits(a effect.Response) ([]byte, bool) {
	if len(a.Body) > c.MaxResult { // negative keeps nothing
		return nil, false
	}
	text, err := json.Marshal(keptAnswer{&a})
	if err != nil || len(text) > c.MaxResult {
		return nil, false
	}
	return text, true
}

// renderGuard is the default Config.Render.
func renderGuard(g effect.Guard) effect.Response {
	var kept keptAnswer
	if g.State.Final() && len(g.Result) > 0 && json.Unmarshal(g.Result, &kept) == nil && kept.Response != nil && kept.Response.Status != 0 {
		return *kept.Response
	}
	status := 0
	if g.State == effect.Failed {
		status = http.StatusUnprocessableEntity
	}
	return effect.Response{Status: status, Header: map[string][]string{"Content-Type": {"application/json"}},
		Body: stateJSON(g.ID, g.State, "")}
}

// rendered is Config.Render with its defaults filled in.
func (c Config) rendered(g effect.Guard) effect.Response {
	a := c.Render(g)
	if a.Status == 0 {
		a.Status = http.StatusAccepted
		if g.State.Final() {
			a.Status = http.StatusOK
		}
	}
	return a
}

// httpDate is t as an HTTP date, whole seconds rounded down.
func httpDate(t time.Time) string { return t.UTC().Format(http.TimeFormat) }
