package payments

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// The names of the two operations that call the card processor. The idempotency keys sent to it are
// derived from these names, so they must never change.
const (
	operationCharge = "charge"
	operationRefund = "refund"
)

// operation is the workflow that charges and refunds share: it moves money through the card
// processor and records the outcome.
//
// Package retryproof provides the guarantees. The processor is called only with the idempotency key
// derived from the request, and only while the attempt holds its lease and the processor still
// retains that key. The payment or refund row, its postings and its event commit together. A crash
// before the commit leaves the operation PENDING for a retry or for recovery.
type operation struct {
	direction
	s *System

	// runner runs the operation once per idempotency key. Its reply type is the processor's ID of the
	// charge or refund, and its result type is the HTTP response body.
	runner *retryproof.Runner[*store.Tx, transfer, string, []byte]

	table   *store.Schema // the payments or the refunds table, keyed by ID
	compare compareState

	kind         string // "payment" or "refund"
	from, to     string // the ledger accounts between which a successful call moves the money
	eventType    string
	failedType   string // the type of the event published when a payment or refund fails
	rejectedCode string // the failure code if the processor rejects the request as invalid
}

// direction is the set of steps that differ between charging a card and refunding a charge.
// [charging] and [refunding] implement it.
type direction interface {
	// id derives the payment or refund ID from a request's endpoint, caller and idempotency key.
	id(retryproof.Scope) retryproof.ID
	// save writes the payment's or refund's row with the given outcome, or deletes the row if the
	// outcome's state is empty.
	save(tx *store.Tx, a retryproof.Attempt, t transfer, o outcome) error
	// describeOutcome returns text that describes how a payment or refund ended, for a client that has
	// reused its idempotency key. It returns "" if the payment or refund cannot be read.
	describeOutcome(ctx context.Context, id retryproof.ID) string

	// send calls the processor to move the money.
	send(ctx context.Context, key string, t transfer) (record, error)
	// refresh fetches from the processor the current state of a charge or refund that was not final.
	refresh(ctx context.Context, t transfer, r record) (record, error)
	// advance takes any step that a charge needs before it can be recorded as failed or left waiting,
	// such as canceling it or opening its 3-D Secure challenge. Refunds need none.
	advance(ctx context.Context, t transfer, r record) (record, error)
	// find searches the processor for the charges or refunds that carry t's ID as their reference.
	find(ctx context.Context, t transfer) ([]record, error)

	// listRemote returns one page of the processor's charges or refunds created in [from, to), and
	// listLocal one page of the database's.
	listRemote(ctx context.Context, from, to time.Time, after string) (page []record, next string, err error)
	listLocal(ctx context.Context, from, to time.Time, after record) ([]record, error)
}

// recoveryTimeout limits one recovery attempt and is the length of its lease. It also limits other
// work that may call the processor, such as handling a webhook.
const recoveryTimeout = 15 * time.Second

func (s *System) define(name string, o *operation) (err error) {
	o.s = s
	o.runner, err = retryproof.Define(s.client, name, retryproof.Operation[*store.Tx, transfer, string, []byte]{
		ID:        o.id,
		Prepare:   o.prepare,
		Call:      o.call,
		RetryFor:  s.config.PSPWindow - s.config.PSPWindowMargin,
		Lookup:    o.lookup,
		Commit:    o.commit,
		Abort:     o.abort,
		Reference: func(ref string) string { return ref },

		KeepForever: true, // reconciliation and replay read the input
		Recovery: retryproof.RecoveryConfig{
			Interval:    s.config.ResolveEvery,
			Rate:        s.config.ResolveRate,
			Timeout:     recoveryTimeout,
			AlertAfter:  s.config.AlertAfter,
			SkipPending: s.config.ResolveUnknownOnly,
		},
	})
	return err
}

func (o *operation) prepare(ctx context.Context, tx *store.Tx, t transfer) error {
	if t.RefundID == "" && !t.rebuilt() {
		if err := o.s.admit(t); err != nil {
			return err
		}
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	return o.save(tx, attempt, t, outcome{state: retryproof.StatePending})
}

func (o *operation) call(ctx context.Context, key string, t transfer) (string, error) {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	if !attempt.Repeat && t.RefundID == "" { // after an earlier attempt the card may be charged
		if err := o.s.checkOrderWindow(ctx, t); err != nil {
			return "", err
		}
	}

	spanCtx, endSpan := o.s.deps.Tracer.Start(ctx, "processor "+o.kind, t.Trace)
	r, err := o.send(spanCtx, key, t)
	endSpan(err)
	o.afterCall(ctx, attempt, r)
	if err == nil && r.state.Final() {
		o.s.logProcessorError(ctx, t.id(), r.rejection)
		return o.verify(t, r)
	}
	if err == nil && attempt.Repeat {
		// The processor replays its first response, "processing", whatever has happened since.
		r, err = o.refresh(ctx, t, r)
	}

	o.s.logProcessorError(ctx, t.id(), err)
	switch {
	case err == nil:
		return o.decide(ctx, t, r)
	case attempt.Repeat:
		return "", err // a rejected retry proves nothing about the earlier call
	}
	return "", o.firstCallError(t, err)
}

// firstCallError converts the error of the first processor call for a payment or refund. An invalid
// request becomes a final failure. Any other call that certainly had no effect becomes a retryable
// error that leaves the idempotency key unused. An unknown outcome is returned unchanged.
func (o *operation) firstCallError(t transfer, err error) error {
	if retryproof.OutcomeOf(err) != retryproof.NotDone {
		o.s.deps.Logger.Info("card processor call has an unknown outcome", o.kind, t.id(), "error", err)
		return err
	}

	if code := retryproof.CodeOf(err); code == retryproof.CodeInvalid || code == retryproof.CodePermanent {
		return &retryproof.Failure{Code: o.rejectedCode}
	}

	o.s.deps.Logger.Warn("card processor did not accept the request", o.kind, t.id(), "error", err)

	// NotDone frees the key. Otherwise recovery could charge a buyer who has given up.
	retryAfter := time.Second
	if e, ok := errors.AsType[*retryproof.Error](err); ok && e.RetryAfter > 0 {
		retryAfter = e.RetryAfter
	}
	return &retryproof.Error{
		Outcome:    retryproof.NotDone,
		Code:       retryproof.CodeUnavailable,
		Message:    "the card processor is unavailable",
		Hint:       "no money was moved; retry with the same idempotency key",
		RetryAfter: retryAfter,
		Err:        err,
	}
}

// lookup searches the processor for the outcome of t. The search is conclusive only if it finds
// exactly one successful record, or exactly one record in all. If it finds several successful
// records, it returns a *retryproof.MismatchError.
func (o *operation) lookup(ctx context.Context, _ string, t transfer) (string, error) {
	found, err := o.find(ctx, t)
	if err != nil {
		o.s.logProcessorError(ctx, t.id(), err)
		return "", err
	}
	succeeded := slices.DeleteFunc(slices.Clone(found), func(r record) bool {
		return r.state != retryproof.StateSucceeded
	})

	switch {
	case len(succeeded) > 1:
		refs := strings.Join(each(succeeded, func(r record) string { return r.ref }), ", ")
		detail := fmt.Sprintf("the %s succeeded %d times at the processor: %s", o.kind, len(succeeded), refs)
		return "", &retryproof.MismatchError{Detail: detail}
	case len(succeeded) == 1:
		return o.verify(t, succeeded[0])
	case len(found) == 1:
		return o.decide(ctx, t, found[0])
	}
	return "", fmt.Errorf("the outcome is still unknown: a search at the card processor found "+
		"%d matching charges or refunds, none of them successful", len(found))
}

// decide returns the outcome that the processor's record r shows for the unresolved payment or
// refund t, after canceling the charge or opening its 3-D Secure challenge if needed. Its errors
// never release the idempotency key for reuse, because the processor has received the request.
func (o *operation) decide(ctx context.Context, t transfer, r record) (string, error) {
	if _, err := o.verify(t, r); isMismatch(err) {
		return "", err
	}

	r, err := o.advance(ctx, t, r)
	if _, waiting := errors.AsType[*retryproof.WaitError](err); waiting {
		return "", err
	}
	if err != nil {
		return "", &retryproof.Error{Code: retryproof.CodeUnavailable, Message: "the unfinished charge could not be canceled or prepared for 3-D Secure", Err: err}
	}
	return o.verify(t, r)
}

func isMismatch(err error) bool {
	_, ok := errors.AsType[*retryproof.MismatchError](err)
	return ok
}

// verify returns the outcome in the processor's record r, or a *retryproof.MismatchError if its
// payment or refund ID, amount or currency differs from t's. It is applied to every record, whether
// from a response, a search or a webhook.
func (o *operation) verify(t transfer, r record) (string, error) {
	var detail string
	switch format := o.s.deps.Currencies.Format; {
	case r.reference != o.s.reference(t.id()):
		detail = fmt.Sprintf("the processor's record has the reference %q, which does not match this %s", r.reference, o.kind)
	case r.amount != t.Amount || r.currency != t.Currency:
		detail = fmt.Sprintf("the amounts differ: the processor's record (state %s) is for %s, but the %s is for %s",
			r.state, format(r.amount, r.currency), o.kind, format(t.Amount, t.Currency))
	default:
		return r.reply()
	}
	return "", &retryproof.MismatchError{Reference: r.ref, Detail: detail}
}

// reply converts an outcome to the return values of retryproof.Operation.Call: the processor's ID
// for a success, a *retryproof.Failure for a failure, and another error while it is pending.
func (o outcome) reply() (string, error) {
	switch o.state {
	case retryproof.StateSucceeded:
		return o.ref, nil
	case retryproof.StateFailed:
		return "", &retryproof.Failure{Code: o.code, Reference: o.ref}
	}
	return "", fmt.Errorf("charge or refund %s is still pending at the processor", o.ref)
}

// commit records a successful payment or refund, posts its ledger entry, publishes its event, and
// returns the HTTP response body.
func (o *operation) commit(ctx context.Context, tx *store.Tx, t transfer, ref string) ([]byte, error) {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	success := outcome{state: retryproof.StateSucceeded, ref: ref}
	if err := o.save(tx, attempt, t, success); err != nil {
		return nil, err
	}

	now := o.s.deps.Clock.Now()
	if err := ledger.Post(tx, entry(string(t.id()), o.from, o.to, t.Amount, t.Currency), now); err != nil {
		return nil, err
	}

	first, err := duplicateOf(tx, t)
	if err != nil {
		return nil, err
	}

	event := t.succeededAt(now)
	event.DuplicateOf = first
	return t.responseBody(success), o.s.publish(ctx, tx, o.eventType, event)
}

// abort records that a payment or refund has failed or that an operator has voided it, and
// publishes a failure event. If the request had no effect and its idempotency key is being released
// for reuse, it deletes the payment's or refund's row instead.
func (o *operation) abort(ctx context.Context, tx *store.Tx, t transfer, failure *retryproof.Failure) error {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	result := outcome{state: attempt.State}
	if failure != nil {
		result.ref, result.code = failure.Reference, failure.Code
	}
	if err := o.save(tx, attempt, t, result); err != nil || !result.state.Final() {
		return err
	}

	event := t.succeededAt(o.s.deps.Clock.Now())
	event.Reason = result.code
	return o.s.publish(ctx, tx, o.failedType, event)
}

// resolve records the outcome of an unresolved payment or refund, as determined by an operator or
// by reconciliation with the processor's records.
func (o *operation) resolve(ctx context.Context, id retryproof.ID, result outcome, actor, reason string) error {
	if result.state != retryproof.StateSucceeded {
		// save enforces this, but its error would be reported as a failed transaction.
		if p, _ := PaymentsTable.Find(ctx, o.s.deps.DB, store.S(id)); p != nil && p.ClientSecret != "" {
			return errChallengeOpen
		}
	}

	resolution := retryproof.Resolution[string]{
		State:  result.state,
		Actor:  actor,
		Reason: reason,
	}
	switch result.state {
	case retryproof.StateSucceeded:
		resolution.Reply = result.ref
	case retryproof.StateFailed:
		resolution.Failure = &retryproof.Failure{Code: result.code, Reference: result.ref}
	}
	return o.runner.Resolve(ctx, id, resolution)
}

// reference returns the identifier that is stored with a payment or refund at the processor: id,
// prefixed with this database's ID so that several databases can share one processor account.
func (s *System) reference(id retryproof.ID) string { return s.deps.DB.ID().Name(string(id)) }

// currentRow returns a payment's or refund's row before it is saved with the state next. If next is
// PENDING, the row is expected to be new, so the read is skipped and the insert that follows
// verifies that there was no row.
func currentRow[T any](tx *store.Tx, table *store.Table[T], id retryproof.ID, next retryproof.State) *T {
	if next == retryproof.StatePending {
		return table.GetFresh(tx, store.S(id))
	}
	return table.Get(tx, store.S(id))
}
