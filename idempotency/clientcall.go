package idempotency

// One call of the client's Transport, with all its sends.
//
// It promises that every send carries the key and the body of the first, and that the
// intent is closed only by an answer that settles it. It does not promise an outcome: an
// end without one leaves the intent open, to be sent again or asked about.
//
// A crash leaves the entry that was journaled before the first send, counted as doubtful.

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
)

// maxHeldBytes is how much of an answer is read to find its end: before the call
// returns when its length is announced, and when nobody wants the rest, so that its
// connection can be used again.
const maxHeldBytes = 64 << 10

// call is one RoundTrip with all its sends.
type call struct {
	*Transport
	request *http.Request
	body    replayBody
	// entry is as the journal has it with this call counted as doubtful.
	entry Entry
	// unclear: some send of this call may have been done.
	unclear bool
	// whole: the last answer has come to its end.
	whole bool
	// proven: the last answer comes from the server's record of the key.
	proven bool
	// problem is the last answer's problem document.
	problem Problem
}

// send sends until the answer settles the intent, or the tries or the context
// end.
func (c *call) send() (*http.Response, error) {
	for try := 1; ; try++ {
		body, err := c.body.reader()
		if err != nil {
			return nil, c.unsent(err)
		}
		resp, err := c.once(body, c.unclear || c.entry.Doubtful > 1)
		d, wait, status := DispositionAgain, time.Duration(0), 0
		if err == nil {
			d, wait = c.judge(resp)
			status = resp.StatusCode
		} else {
			c.unclear = true
		}
		pause, again := c.pause(try, d, wait, status)
		if !again {
			return c.end(d, resp, err)
		}
		c.discard(resp)
		if err := c.config.Clock.Sleep(c.request.Context(), pause); err != nil {
			return c.end(DispositionAgain, nil, err)
		}
	}
}

// pause is how long to wait before the next send, and false when the call ends
// with the answer that it has: at a disposition other than again, after the last try, or
// when the wait would outlast the call, since that answer says more than "too
// late" would.
func (c *call) pause(try int, d Disposition, wait time.Duration, status int) (time.Duration, bool) {
	wanted := status == http.StatusAccepted && c.config.ReturnAccepted
	if d != DispositionAgain || try >= c.config.MaxTries || wait > c.config.MaxRetryAfter || wanted {
		return 0, false
	}
	pause := backoff.Doubling{Min: c.config.Backoff, Max: c.config.MaxBackoff}.Drawn(try, c.config.Rand)
	if wait > 0 { // with some jitter: the others were told the same
		pause = max(pause, wait+time.Duration(entropy.Fraction(c.config.Rand)*float64(c.config.Backoff)))
	}
	return pause, c.timeFor(pause)
}

// discard reads what is left of an answer that is asked for again. One that was cut
// proves nothing.
func (c *call) discard(resp *http.Response) {
	if resp == nil {
		return
	}
	if _, err := io.CopyN(io.Discard, resp.Body, maxHeldBytes); !errors.Is(err, io.EOF) && !c.whole {
		c.unclear = true
	}
	_ = resp.Body.Close()
}

// end notes what the last answer means, now or when its body has come to its end,
// and hands it to the caller. What the journal could not note is told at the body's
// end, so that the answer is not lost with it.
func (c *call) end(d Disposition, resp *http.Response, err error) (*http.Response, error) {
	switch {
	case resp == nil:
		return nil, cmp.Or(c.note(d), c.lost(err))
	case !c.whole:
		resp.Body = &endingBody{ReadCloser: resp.Body, ended: func() error { return c.note(c.atEnd(d, resp)) }}
	default:
		if noteErr := c.note(d); noteErr != nil {
			resp.Body = &endingBody{ReadCloser: resp.Body, over: true, err: noteErr}
		}
	}
	return resp, nil
}

// unsent ends a call whose body cannot be had again: this send did not begin, and
// another try would not either. What earlier sends did stays in doubt.
func (c *call) unsent(err error) error {
	if noteErr := c.note(DispositionRefused); noteErr != nil {
		return errors.Join(noteErr, err)
	}
	if c.unclear {
		return c.lost(err)
	}
	return retryproof.Reject(retryproof.CodeInvalid, "the request's body could not be read; nothing was sent", err)
}

// once sends one copy, with a body of its own; the caller's request is not changed. When
// an earlier send may still be at work, the server is asked to wait for it.
func (c *call) once(body io.ReadCloser, repeat bool) (*http.Response, error) {
	ctx, cancel := c.config.Clock.WithTimeout(c.request.Context(), c.config.TryTimeout)
	r := c.request.Clone(ctx)
	if len(r.Header.Values(HeaderKey)) == 0 {
		if r.Header == nil {
			r.Header = http.Header{}
		}
		r.Header.Set(HeaderKey, c.entry.Key.Header())
	}
	if end, _ := ctx.Deadline(); repeat {
		preferWait(r.Header, end.Sub(c.config.Clock.Now())/2) // the other half is for the way and the answer
	}
	r.Body, r.GetBody = body, c.body.reader
	if !c.body.streamed {
		r.ContentLength, r.TransferEncoding = int64(len(c.body.bytes)), nil
	}
	resp, err := c.atHome(r)
	if err != nil {
		cancel()
		return nil, err
	}
	// The answer to HEAD announces a length that never comes.
	c.whole = resp.Body == nil || resp.Body == http.NoBody || r.Method == http.MethodHead
	if resp.Body == nil {
		resp.Body = http.NoBody
	}
	resp.Body = &cancelBody{ReadCloser: resp.Body, cancel: cancel}
	if c.whole {
		return resp, nil
	}
	if c.whole, err = hold(resp); err != nil {
		_ = resp.Body.Close()
		return nil, err
	}
	return resp, nil
}

// judge reads what the answer means and how long the server asks to wait.
func (c *call) judge(resp *http.Response) (Disposition, time.Duration) {
	c.problem, _ = ReadProblem(resp)
	d := c.config.Disposition(resp, c.problem)
	c.unclear = c.unclear || doubtful(d, resp.StatusCode)
	c.proven = marked(resp.Header) || c.problem.closesKey()
	wait, _ := ParseRetryAfter(resp.Header.Get("Retry-After"), c.config.Clock.Now())
	return d, wait
}

// lost says that nobody knows, and that the key is kept.
func (c *call) lost(err error) error {
	return &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown,
		Message: "there is no definite answer; the key is kept", Hint: "send the same intent again", Err: err}
}

// timeFor reports whether the context lives longer than the pause.
func (c *call) timeFor(pause time.Duration) bool {
	if c.request.Context().Err() != nil {
		return false
	}
	end, ok := c.request.Context().Deadline()
	return !ok || !clock.TooLate(end, c.config.Clock.Now().Add(pause))
}

// fingerprint is the meaning of the request: where it goes and what the body says, see
// DefaultEndpoint and ReadBody, so that the next version of a client may write both
// differently. What is no valid JSON counts by its bytes, since judging it is the server's
// business.
func (t *Transport) fingerprint(r *http.Request, body replayBody) (retryproof.Fingerprint, error) {
	fields := []retryproof.Field{retryproof.Text("server", strings.ToLower(r.URL.Scheme+"://"+r.URL.Host)), retryproof.Text("endpoint", DefaultEndpoint(r))}
	fields = withQuery(fields, r.URL)
	if body.streamed {
		digest, err := body.digest()
		return retryproof.FingerprintOf(append(fields, retryproof.Text("digest", digest))...), err
	}
	content, _ := contentOf(r.Header, body.bytes, t.config.MaxBody, t.config.Ignore)
	return retryproof.FingerprintOf(append(fields, content...)...), nil
}

// shownURL is a URL without what may be secret in it.
func shownURL(u *url.URL) string {
	shown := url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path, RawPath: u.RawPath}
	return shown.String()
}

// doubtful reports an answer after which the send may have been done, or may yet
// be. A 5xx always is: whoever wrote it may not know what became of the request
// behind it, whatever its code says.
func doubtful(d Disposition, status int) bool {
	switch {
	case d == DispositionDone || d == DispositionDeclined:
		return false
	case status >= 500:
		return true
	case d == DispositionRefused:
		return false
	}
	switch status {
	case http.StatusTooEarly, http.StatusTooManyRequests, // stopped in front of the handler
		http.StatusUnauthorized, http.StatusForbidden, http.StatusProxyAuthRequired, http.StatusMisdirectedRequest,
		http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
		return false
	}
	return true
}

// note writes to the journal what the last answer changes. Another call of the same
// intent may have ended meanwhile: then it is judged again on what stands. The
// journal's write goes on when the caller's context has ended, for as long as a send
// may take; a definite answer must not be lost.
func (c *call) note(d Disposition) error {
	ctx, cancel := c.config.Clock.WithTimeout(context.WithoutCancel(c.request.Context()), c.config.TryTimeout)
	defer cancel()
	for stands := c.entry; ; {
		next := c.after(stands, d)
		if next == stands {
			return nil
		}
		next.UpdatedAt = c.config.Clock.Now()
		got, saved, err := c.config.Journal.Save(ctx, next)
		switch {
		case err != nil:
			return c.noteError(d, err)
		case saved, got.Key != stands.Key, got.Attempt != stands.Attempt: // forgotten, or another key's turn
			return nil
		case got.Revision == stands.Revision:
			return c.noteError(d, errors.New("the journal changed nothing and gave no reason"))
		}
		stands = got
	}
}

// after is the entry that stands as this call's answer leaves it. Done is never
// left. A refusal speaks of its own send, so it lets the key go only while no other
// is in doubt. A decline speaks of the key when it has the server's mark that it is
// on record; without, it may be some proxy's ("your quota is used up", 402), and counts
// like a refusal.
func (c *call) after(e Entry, d Disposition) Entry {
	switch {
	case e.State == EntryDone:
		return e
	case d == DispositionDone:
		e.State, e.Doubtful = EntryDone, 0
		return e
	case e.State != EntryOpen:
		return e
	case d == DispositionDeclined && c.proven:
		e.State, e.Doubtful = EntryLetGo, 0
		return e
	}
	if !c.unclear {
		e.Doubtful = max(e.Doubtful-1, 0)
	}
	if (d == DispositionRefused || d == DispositionDeclined) && e.Doubtful == 0 {
		e.State = EntryLetGo
	}
	return e
}

// noteError tells what the answer was although the journal does not know it: the
// entry stays open, and sending the intent again asks the server.
func (c *call) noteError(d Disposition, err error) error {
	out := &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnavailable, Err: err,
		Message: "the journal could not note the answer", Hint: "send the same intent again"}
	switch alone := !c.unclear && c.entry.Doubtful <= 1; {
	case d == DispositionDone:
		out.Outcome = retryproof.Done
	case d == DispositionDeclined && c.proven, (d == DispositionDeclined || d == DispositionRefused) && alone:
		out.Outcome = retryproof.NotDone
	}
	return out
}

// atEnd is the disposition of an answer whose body has ended. A streamed one may say only in
// its trailer that it is on record: when its header left, nobody knew.
func (c *call) atEnd(d Disposition, resp *http.Response) Disposition {
	if c.proven || !marked(resp.Trailer) {
		return d
	}
	c.proven = true
	if d == DispositionDone || d == DispositionDeclined { // the body was looked into
		return d
	}
	told := *resp
	told.Header, told.Body = resp.Header.Clone(), http.NoBody
	told.Header.Set(HeaderReplayed, "true")
	return c.config.Disposition(&told, c.problem)
}
