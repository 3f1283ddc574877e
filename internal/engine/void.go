package engine

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// Void returns the status of an idempotency key and, if the key is unused, blocks it permanently. A
// plain read would not be enough: it could report "not found" just before a delayed request runs.
// If that request arrives concurrently, whichever of the two inserts the [Record] first wins.
//
// Only r.Scope, r.RecordID and r.Prepare are used. If r.Prepare fails, the database counts as
// unavailable. The returned Decision.Action is Voided, Replay, NotFinal or Busy.
func (e *Engine) Void(ctx context.Context, r Request) (Decision, error) {
	owner := entropy.Token(e.config.Rand)

	var snapshot Snapshot
	err := e.retry(ctx, r.RecordID, func(ctx context.Context) (err error) {
		now := e.config.Clock.Now()
		snapshot, err = e.store.Begin(ctx, BeginParams{
			Scope:    r.Scope,
			RecordID: r.RecordID,
			Owner:    owner,
			Now:      now,
			Until:    now.Add(e.config.ResponseTTL),
			Void:     true,
			Prepare:  r.Prepare,
		})
		return err
	})
	if hook, ok := errors.AsType[*HookError](err); ok {
		return Decision{}, DatabaseFailed(hook.Err)
	}
	switch {
	case retrytype.OutcomeOf(err) == retrytype.Unknown:
		return Decision{}, retryable(retrytype.CodeUnknown, "it is not known whether the key was voided", err)
	case err != nil:
		return Decision{}, unavailable(err)
	}

	d := e.Status(snapshot)
	if d.Action == Voided && snapshot.Record.ChangedBy == owner {
		e.observe(ObservedVoided, r.RecordID)
	}
	return d, nil
}

// Status derives an idempotency key's status, as [Engine.Void] returns it, from the stored records.
// Unlike [Next], it compares no request fingerprint and never takes over the operation.
func (e *Engine) Status(snapshot Snapshot) Decision {
	claim, record := snapshot.Key, snapshot.Record

	// A claim with another fingerprint than the record's was left by a request that reused the key.
	cached := claim != nil && claim.Response != nil
	if cached && (record == nil || claim.Fingerprint.Same(record.Fingerprint)) {
		return Decision{
			Action:   Replay,
			State:    claim.Response.State,
			Response: claim.Response,
			Key:      claim,
			Record:   record,
		}
	}
	if record == nil { // the claim's record is not written or replicated yet, or was lost
		return Decision{Action: Busy, Key: claim}
	}

	now := e.config.Clock.Now()
	d := Decision{Action: NotFinal, State: record.State, Record: record, Key: claim}
	switch {
	case record.State == Void:
		d.Action = Voided
	case record.State.Final():
		d.Action = Replay
	case record.State == Scheduled:
		d.Action, d.RetryAfter = Busy, time.Second
	case record.State == Pending && !timelimit.Stale(record.Until, now, e.config.Margin):
		d.Action = Busy
		d.RetryAfter = retryDelay(record.Until, now, e.config.Deadline, e.config.Margin)
	}
	return d
}
