package emulator

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
)

// Errors that represent a dropped connection. A real client cannot distinguish them, but a
// simulator may need to.
var (
	// ErrRequestLost means that the request never arrived and had no effect.
	ErrRequestLost = errors.New("emulator: the request was lost in transit (simulated fault)")
	// ErrReplyLost means that the request was executed or replayed but its response was lost.
	ErrReplyLost = errors.New("emulator: the reply was lost in transit (simulated fault)")
)

// maxKeyBytes is Stripe's maximum length for an idempotency key.
const maxKeyBytes = 255

// Request is an authenticated API request.
type Request struct {
	// Method and Path are the HTTP method and path, such as POST and /v1/payment_intents.
	Method, Path string
	// Key is the optional Idempotency-Key header. Reads ignore it.
	Key string
	// Form holds the parameters of the body, or of the query for reads.
	Form url.Values
}

// Response is an API response.
type Response struct {
	// ID is the request ID, for use in logs.
	ID string
	// Status is the HTTP status code.
	Status int
	// Body is JSON.
	Body []byte
	// Replayed reports whether this is the stored response to an earlier request.
	Replayed bool
}

// fingerprint is a hash of a request, used to detect an idempotency key that is reused with
// different parameters.
type fingerprint = retrytype.Fingerprint

func fingerprintOf(r Request) fingerprint {
	return retrytype.FingerprintOf(
		retrytype.Text("method", r.Method), retrytype.Text("path", r.Path), retrytype.Text("form", r.Form.Encode()))
}

// call holds the state of a request in progress.
type call struct {
	Request
	route
	requestID string
	// at is the arrival time. A Delay fault can make the request execute later.
	at          time.Time
	fingerprint fingerprint
	generation  int
	form        *form
	stored      *storedKey // the response stored under the idempotency key, if the request is a retry
	reserved    bool       // the idempotency key is marked as in use by this call
	locked      bool       // this call has locked its PaymentIntent
	early       []string   // IDs of webhooks to deliver before responding
}

// write is a call that changes state, together with the journal record that it builds.
type write struct {
	*call
	*writeRecord
	now time.Time // when the call executes
}

// Do serves one API request. ctx should last as long as the emulator and must not carry the
// client's deadline, because a real processor keeps working after its client disconnects.
//
// Do returns an error only if there is no response: [ErrRequestLost], [ErrReplyLost], or
// cancellation of ctx during a delay. API errors are returned as a Response.
func (c *Core) Do(ctx context.Context, r Request) (Response, error) {
	k := &call{Request: r, at: c.clock.Now()}
	switch fail, err := c.arrive(k); {
	case err != nil:
		return Response{}, err
	case fail != nil:
		return k.fail(fail), nil
	}

	resp, err := c.serve(ctx, k)
	if err != nil {
		return Response{}, err
	}

	// A WebhookEarly fault delivers these webhooks before the response.
	for _, id := range k.early {
		// RunOnce retries a failed delivery, so it does not affect the response.
		_, _ = c.deliver(ctx, id)
	}
	return c.reply(ctx, k, resp)
}

// arrive finds the request's endpoint and applies any injected fault that drops or rate-limits the
// request. For a POST, it then claims the idempotency key.
func (c *Core) arrive(k *call) (*failure, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.requests++
	k.requestID = "req_" + strconv.FormatInt(c.requests, 10)
	var fail *failure
	if k.route, fail = findRoute(k.Request); fail != nil {
		return fail, nil
	}
	if c.take(k.operation, LoseRequest, "") != nil {
		return nil, ErrRequestLost
	}
	if c.take(k.operation, RateLimited, "") != nil {
		return requestError(429, "rate_limit", "", "Too many requests."), nil
	}

	// A GET has nothing to execute, and ignores its idempotency key.
	if k.execute == nil {
		k.Key = ""
		return nil, nil
	}
	return c.claim(k), nil
}

// claim checks a POST request's idempotency key. It rejects the request, selects the stored
// response to replay, or marks the key as in use so that the request can execute. c.mu must be
// held.
func (c *Core) claim(k *call) *failure {
	if len(k.Key) > maxKeyBytes {
		return invalid("", "", "The Idempotency-Key is longer than 255 bytes.")
	}
	if k.Key != "" {
		k.fingerprint = fingerprintOf(k.Request)
		c.received[k.Key]++

		// first is the fingerprint of the key's first request, which is still running or has
		// finished.
		first, running := c.executing[k.Key]
		stored := c.lookupKey(k.Key, k.at)
		if stored != nil && !running {
			first = stored.Fingerprint
		}
		if (stored != nil || running) && !first.Same(k.fingerprint) {
			return &failure{400, errorJSON{Type: "idempotency_error", Message: "Keys for idempotent requests can only be used with the endpoint and the parameters of their first use."}}
		}
		if running {
			return &failure{409, errorJSON{
				Type:    "idempotency_error",
				Code:    "idempotency_key_in_use",
				Message: "A request with this Idempotency-Key is still being executed.",
			}}
		}
		if stored != nil {
			k.stored = stored // serve replays it
			return nil
		}
		k.generation = c.nextGeneration(k.Key)
	}

	if fail := c.parse(k); fail != nil {
		return fail // validation errors are not stored
	}
	k.reserved = k.Key != ""
	if k.reserved {
		c.executing[k.Key] = k.fingerprint
	}
	return nil
}

// serve applies any injected delay that comes before execution. It then runs a GET request, or for
// a POST returns the response stored under its idempotency key or executes it.
func (c *Core) serve(ctx context.Context, k *call) (Response, error) {
	defer c.release(k)
	c.mu.Lock()
	delay := c.take(k.operation, Delay, BeforeEffect)
	c.mu.Unlock()
	if delay != nil {
		if err := c.clock.Sleep(ctx, delay.By); err != nil {
			return Response{}, err
		}
	}

	switch {
	case k.execute == nil:
		return c.read(k), nil
	case k.stored != nil:
		return c.replay(k), nil
	}
	return c.execute(ctx, k), nil
}

// release frees the idempotency key and the PaymentIntent that the request k has locked, if any.
func (c *Core) release(k *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if k.reserved {
		delete(c.executing, k.Key)
	}
	if k.locked {
		delete(c.busy, k.objectID)
	}
}

// read serves a GET request, unless an injected fault replaces the response with a 500.
func (c *Core) read(k *call) Response {
	now := c.clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.take(k.operation, Error500, "") != nil {
		return k.fail(internal("Injected server error."))
	}
	if fail := c.parse(k); fail != nil {
		return k.fail(fail)
	}

	body, fail := k.read(c, k, now)
	if fail != nil {
		return k.fail(fail)
	}
	return Response{ID: k.requestID, Status: 200, Body: conv.JSON(body)}
}

// replay returns the stored response that was found when the request arrived, even if the
// idempotency key has expired during an injected delay.
func (c *Core) replay(k *call) Response {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replays[k.Key]++
	return Response{ID: k.requestID, Status: k.stored.Status, Body: k.stored.Body, Replayed: true}
}

// execute runs a POST request and stores its state changes and its response in one journal record.
func (c *Core) execute(ctx context.Context, k *call) Response {
	now := c.clock.Now()
	w, fail := c.plan(k, now)
	if fail != nil {
		return k.fail(fail)
	}

	// A request that has no idempotency key and changed nothing needs no record.
	if w.Key != "" || w.Intent != nil || w.Refund != nil {
		if err := c.commit(ctx, record{At: now, Write: w}); err != nil {
			k.early = nil // its webhooks were not stored either
			return k.fail(internal("The emulator could not record the request; nothing happened and nothing was saved."))
		}
	}
	return Response{ID: k.requestID, Status: w.Status, Body: w.Body}
}

// plan computes a POST request's state changes and response as a journal record, without applying
// them. If it returns an error response instead, that response is not stored under the idempotency
// key, so a retry executes again.
func (c *Core) plan(k *call, now time.Time) (*writeRecord, *failure) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &writeRecord{Key: k.Key, storedKey: storedKey{FirstUse: k.at, Fingerprint: k.fingerprint, Generation: k.generation}}

	// An injected 500 replaces the response. The request still takes effect if the fault comes after.
	fault500 := c.take(k.operation, Error500, "")
	if fault500 == nil || fault500.When == AfterEffect {
		if fail := k.execute(c, &write{k, w, now}); fail != nil {
			return nil, fail
		}
	}
	if fault500 != nil {
		w.reject(internal("Injected server error."))
	}
	return w, nil
}

// reply applies the faults that follow execution: it delays the response, or drops it and returns
// [ErrReplyLost].
func (c *Core) reply(ctx context.Context, k *call, resp Response) (Response, error) {
	c.mu.Lock()
	delay := c.take(k.operation, Delay, AfterEffect)
	lost := c.take(k.operation, LoseReply, "")
	c.mu.Unlock()
	if delay != nil {
		if err := c.clock.Sleep(ctx, delay.By); err != nil {
			return Response{}, err
		}
	}
	if lost != nil {
		return Response{}, ErrReplyLost
	}
	return resp, nil
}

func (k *call) fail(f *failure) Response {
	return Response{ID: k.requestID, Status: f.status, Body: f.body()}
}
