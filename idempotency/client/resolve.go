package client

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
)

// Resolution is the outcome of an earlier request, as determined by [Transport.Resolve].
type Resolution struct {
	// Outcome is Done if the request succeeded, NotDone if it can never take effect with this key,
	// and Unknown otherwise. After Unknown, the request stays pending in the journal.
	Outcome retrytype.Outcome

	// State is the "state" member of the response, such as SUCCEEDED, FAILED or VOID. It is empty
	// if there was no readable JSON response with that member.
	State string

	// Status is the HTTP status of the last response, or 0 if there was none.
	Status int

	// RetryAfter is the delay in the last response's Retry-After header, or 0 if there was none.
	RetryAfter time.Duration

	// Body holds up to 64 KiB of the last response.
	Body []byte

	disposition disposition
}

// Resolve asks the server for the outcome of a request that has no final response, without sending
// that request again. intent is the name given to [WithIntent], or an Entry.Intent from
// [Transport.Pending].
//
// query is an authenticated status check, such as POST /orders?idempotency=resolve for a route with
// [idempotency.WithStatusCheck]; Resolve adds the intent's key. The server must void a key that it has
// not seen, so that a delayed request cannot run later. A read-only status endpoint is not safe here.
//
//	200 SUCCEEDED                             Done
//	200 FAILED, DECLINED or VOID; 409 "void"  NotDone; the key is released
//	202, other state, other 409, 408, 425,
//	  429, 5xx, no response                   Unknown; retried like any request
//	3xx, other 4xx                            Unknown; the query itself was rejected
//
// The journal is updated by compare-and-set, so Resolve may run concurrently with sends of the
// same intent, in this process or another.
//
// The error is nil if a response was received. Otherwise its outcome is Unknown, and its code is
// CodeNotFound if the intent is not pending. If the journal cannot record a final outcome, Resolve
// returns both the Resolution and an error with that outcome.
func (t *Transport) Resolve(ctx context.Context, intent string, query *http.Request) (Resolution, error) {
	body, err := t.bodyOf(query)
	if err != nil {
		code := cmp.Or(retrytype.CodeOf(err), retrytype.CodeInvalid)
		return Resolution{}, notQueried(err, code, "the body of the request passed to Transport.Resolve cannot be sent")
	}
	entry, err := t.pendingEntry(ctx, intent)
	if err != nil {
		return Resolution{}, err
	}

	query = query.WithContext(ctx)
	if given := query.Header.Values(idempotency.HeaderKey); len(given) > 0 {
		if key, err := retrytype.KeyFromHeader(given); err != nil || key != entry.Key {
			return Resolution{}, notQueried(err, retrytype.CodeKeyReused,
				"the Idempotency-Key header differs from the key saved in Config.Journal for the original request")
		}
	}

	// stored is set because a final response to the query decides the outcome of every send with this
	// key, as a stored response does. inDoubt is set because any other response leaves that outcome
	// unknown.
	c := &call{Transport: t, request: query, body: body, entry: entry, stored: true, inDoubt: true}
	for try := 1; ; try++ {
		got, err := c.resolveOnce()
		pause, again := c.pause(try, got.disposition, got.RetryAfter, got.Status)
		if again {
			err = t.config.Clock.Sleep(ctx, pause)
			if err == nil {
				continue
			}
		}

		if recordErr := c.record(got.disposition); recordErr != nil {
			return got, recordErr
		}
		if got.Status == 0 { // no response was received
			return got, c.unknownOutcome(err)
		}
		return got, nil
	}
}

// pendingEntry returns the journal entry of the request that has the given [WithIntent] name and no
// final response yet, or an error if there is none.
func (t *Transport) pendingEntry(ctx context.Context, intent string) (Entry, error) {
	open, err := t.config.Journal.Pending(ctx)
	if err != nil {
		return Entry{}, notQueried(err, retrytype.CodeUnavailable, "pending requests could not be read from Config.Journal")
	}
	for _, e := range open {
		if e.Intent == intent {
			return e, nil
		}
	}
	return Entry{}, notQueried(nil, retrytype.CodeNotFound,
		"no pending request has this WithIntent name: the name is unknown or its request has finished")
}

// notQueried returns the error for a Resolve call that failed before querying the server, so that
// the outcome of the original request is still unknown.
func notQueried(err error, code retrytype.Code, reason string) error {
	return &retrytype.Error{
		Outcome: retrytype.Unknown,
		Code:    code,
		Message: reason + "; the server was not queried",
		Err:     err,
	}
}

// resolveOnce sends the query of Transport.Resolve once and interprets the response. A truncated
// response is treated as lost.
func (c *call) resolveOnce() (Resolution, error) {
	sent, err := c.body.reader()
	if err != nil {
		return Resolution{disposition: dispositionRetry}, err
	}
	const waitForEarlier = false
	resp, err := c.sendOnce(sent, waitForEarlier)
	if err != nil {
		return Resolution{disposition: dispositionRetry}, err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxBufferedBytes+1))
	_ = resp.Body.Close()
	if err != nil {
		return Resolution{disposition: dispositionRetry}, err
	}

	wait, _ := httpx.ParseRetryAfter(resp.Header.Get("Retry-After"), c.config.Clock.Now())
	got := Resolution{Status: resp.StatusCode, RetryAfter: wait, Body: body[:min(len(body), maxBufferedBytes)]}
	var code retrytype.Code
	if len(body) <= maxBufferedBytes && httpx.IsJSON(httpx.MediaType(resp.Header)) { // not a captive portal's page
		got.State, code = stateAndCode(body)
	}

	got.disposition = resolveDisposition(got.Status, got.State, code)
	switch got.disposition {
	case dispositionDone:
		got.Outcome = retrytype.Done
	case dispositionDeclined:
		got.Outcome = retrytype.NotDone
	}
	return got, nil
}

// stateAndCode returns the "state" and "code" members of a JSON object.
func stateAndCode(body []byte) (state string, code retrytype.Code) {
	members, _ := idempotency.ObjectMembers(body) // none if it is malformed
	for _, m := range members {
		text, _ := m.Text()
		switch m.Name {
		case "state":
			state = text
		case "code":
			code = retrytype.Code(text)
		}
	}
	return state, code
}

// resolveDisposition classifies the response to the query of Transport.Resolve by its status and
// the "state" and "code" members of its body.
func resolveDisposition(status int, state string, code retrytype.Code) disposition {
	switch {
	case status == http.StatusConflict && code == retrytype.CodeVoid:
		return dispositionDeclined
	case status == http.StatusConflict, status == http.StatusAccepted, status == http.StatusRequestTimeout,
		status == http.StatusTooEarly, status == http.StatusTooManyRequests, status >= 500, status < 200:
		return dispositionRetry
	case status >= 300:
		return dispositionKeep
	}

	switch state {
	case "SUCCEEDED":
		return dispositionDone
	case "FAILED", "VOID", "DECLINED":
		return dispositionDeclined
	}
	return dispositionRetry
}
