package idempotency

import (
	"cmp"
	"context"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency/internal/fingerprint"
	"github.com/retryproof/retryproof/retrytype"
)

// VoidHandler returns a handler that reports the outcome of the request with a given idempotency
// key, and voids (permanently blocks) the key if it was never used. A delayed request with that key
// can then never run, so the client may safely start over. It is the server side of
// Transport.Resolve in package client.
//
// void must be the Void method that belongs to the original route: [Keys.Void], [Middleware.Void]
// or [retryproof.Runner.Void]. If a [Middleware] wraps an idempotent route, use the inner route's
// Void. Mount the handler one path segment below the original route, with the same HTTP method. If
// that route uses [WithEndpoint], pass a WithEndpoint option that returns the same endpoint.
//
//	mux.Handle("POST /orders", keys.Tx(createOrder))
//	mux.Handle("POST /orders/resolve", idempotency.VoidHandler(keys, keys.Void))
//
// The response is 200 with {"id": ..., "state": "SUCCEEDED", "FAILED" or "VOID"}, or else a [Problem]
// such as 409 "in-progress" or 503 "unknown".
func VoidHandler[Tx, Out any](
	keys *Keys[Tx], void func(context.Context, retrytype.Scope) (Out, retryproof.Info, error), opts ...Option,
) http.Handler {
	require(keys != nil && void != nil, "VoidHandler requires non-nil keys and void arguments")

	options := newOptions(opts)
	require(!options.keyOptional, "OptionalKey does not apply to VoidHandler")
	if !slices.Contains(options.given, "WithEndpoint") {
		options.endpoint = parentEndpoint
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := &exchange{server: keys.server, options: options, w: w, r: r}
		defer x.reportToOuter()

		err := cmp.Or(x.read(), retryproof.CheckExternalCall(r.Context()))
		if err == nil {
			_, x.info, err = void(r.Context(), x.scope)
		}
		if !x.info.State.Final() {
			x.fail(err)
			return
		}

		w.Header().Set("Cache-Control", "no-store")
		x.write(jsonResponse(http.StatusOK, summary{ID: x.info.ID, State: x.info.State}))
	})
}

func parentEndpoint(r *http.Request) string {
	method, target, _ := strings.Cut(fingerprint.Endpoint(r), " ")
	return method + " " + path.Dir(target)
}

// Void returns the stored response of a request to a [Keys.Tx] or [Keys.TxMiddleware] route. If the
// idempotency key in scope is unused, Void blocks it, so that a delayed request can never run, and
// returns retrytype.CodeVoid. For a stored 4xx, Info.State is FAILED. Use it only within
// retryproof.Config.Retention of the first attempt, because an expired key looks unused.
func (k *Keys[Tx]) Void(ctx context.Context, scope retrytype.Scope) (Response, retryproof.Info, error) {
	stored, info, err := retryproof.VoidOnce[storedResponse](ctx, k.client, scope)
	return stored.Response, info, err
}

// Void returns the stored response, a success or failure, of a request to one of the middleware's
// routes. If the key is unused, Void blocks it, so that a delayed request can never run, and
// returns retrytype.CodeVoid. See [retryproof.Runner.Void].
//
// Do not use it for a route that is itself idempotent, such as one from [Serve] or [Keys.Tx]. While
// that route's outcome is unknown, the middleware keeps no record of the key, so Void would wrongly
// treat it as unused.
func (m *Middleware) Void(ctx context.Context, scope retrytype.Scope) (Response, retryproof.Info, error) {
	stored, info, err := m.runner.Void(ctx, scope)
	stored, err = finalResponse(stored, err)
	return stored.Response, info, err
}

// Unresolved returns up to limit requests that are running or have an unknown outcome. The input of
// each record is the request's fingerprint.
func (m *Middleware) Unresolved(ctx context.Context, limit int) ([]retryproof.Record[retrytype.Fingerprint], error) {
	found, err := m.runner.Unresolved(ctx, limit)

	records := make([]retryproof.Record[retrytype.Fingerprint], len(found))
	for i, r := range found {
		records[i] = retryproof.Record[retrytype.Fingerprint]{
			ID:            r.ID,
			Name:          r.Name,
			Scope:         r.Scope,
			State:         r.State,
			Input:         r.Input.Fingerprint(),
			Reference:     r.Reference,
			Attempts:      r.Attempts,
			CreatedAt:     r.CreatedAt,
			UpdatedAt:     r.UpdatedAt,
			NextAttemptAt: r.NextAttemptAt,
			WaitUntil:     r.WaitUntil,
		}
	}
	return records, err
}

// Resolve records a manual resolution of an unknown outcome; see [retryproof.Runner.Resolve].
//
// resolution.Reply is the response for retries. Its status must be 2xx or 3xx for SUCCEEDED (default
// 200) and 4xx for FAILED (default 422). Without a body, retries get the request's ID and state as JSON.
// Reply must be empty for VOID, and resolution.Failure must always be nil.
func (m *Middleware) Resolve(ctx context.Context, id retrytype.ID, resolution retryproof.Resolution[Response]) error {
	failed := resolution.State == retrytype.StateFailed
	reply := resolution.Reply
	hasReply := reply.Status != 0 || len(reply.Header) > 0 || len(reply.Body) > 0

	if failed {
		reply = reply.orStatus(http.StatusUnprocessableEntity)
	}
	reply = reply.orStatus(http.StatusOK)
	if err := checkFinalStatus(reply.Status); err != nil {
		return err
	}

	switch {
	case resolution.Failure != nil:
		return retrytype.Reject(retrytype.CodeInvalid, "idempotency: Resolution.Failure must be nil; put the 4xx response in Resolution.Reply", nil)
	case failed != (reply.Status >= http.StatusBadRequest), hasReply && resolution.State == retrytype.StateVoid:
		return retrytype.Reject(retrytype.CodeInvalid, "idempotency: Resolution.Reply contradicts State; use 2xx or 3xx for SUCCEEDED, 4xx for FAILED and none for VOID", nil)
	}

	stored := m.server.toStore(storedResponse{Response: reply, bodyDropped: len(reply.Body) == 0}, failed)
	converted := retryproof.Resolution[storedResponse]{
		State:  resolution.State,
		Actor:  resolution.Actor,
		Reason: resolution.Reason,
	}
	switch resolution.State {
	case retrytype.StateSucceeded:
		converted.Reply = stored
	case retrytype.StateFailed:
		converted.Failure = stored.asFailure()
	}
	return m.runner.Resolve(ctx, id, converted)
}
