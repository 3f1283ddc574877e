package idempotency

import (
	"context"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// Unresolved returns up to limit requests that are running or have an unknown outcome. The input of
// each record is the request's fingerprint.
func (m *Middleware) Unresolved(
	ctx context.Context, limit int,
) ([]retryproof.Record[retrytype.Fingerprint], error) {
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
			FirstCallAt:   r.FirstCallAt,
			UpdatedAt:     r.UpdatedAt,
			NextAttemptAt: r.NextAttemptAt,
			Reason:        r.Reason,
			Held:          r.Held,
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
func (m *Middleware) Resolve(
	ctx context.Context, id retrytype.ID, resolution retryproof.Resolution[Response],
) error {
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

	wrongStatus := failed != (reply.Status >= http.StatusBadRequest)
	voidWithReply := hasReply && resolution.State == retrytype.StateVoid
	switch {
	case resolution.Failure != nil:
		return retrytype.Reject(retrytype.CodeInvalid,
			"idempotency: Resolution.Failure must be nil; put the 4xx response in Resolution.Reply", nil)
	case wrongStatus, voidWithReply:
		return retrytype.Reject(retrytype.CodeInvalid, "idempotency: Resolution.Reply contradicts State; "+
			"use 2xx or 3xx for SUCCEEDED, 4xx for FAILED and none for VOID", nil)
	}

	stored := m.server.toStore(storedResponse{Response: reply, bodyDropped: len(reply.Body) == 0}, failed)
	converted := retryproof.Resolution[storedResponse]{
		State:  resolution.State,
		Actor:  resolution.Actor,
		Reason: resolution.Reason,
		Force:  resolution.Force,
	}
	switch resolution.State {
	case retrytype.StateSucceeded:
		converted.Reply = stored
	case retrytype.StateFailed:
		converted.Failure = stored.asFailure()
	}
	return m.runner.Resolve(ctx, id, converted)
}
