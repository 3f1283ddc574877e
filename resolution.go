package retryproof

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// Record is the stored state of one request of an [Operation].
type Record[In any] struct {
	ID    retrytype.ID
	Name  string // the operation's name, as passed to [Define]
	Scope retrytype.Scope
	State retrytype.State

	// Input is the request's input. It is the zero value if it has expired or was erased, or if the
	// idempotency key was voided before any request used it.
	Input In

	// Result is the result of a request that has succeeded, in its stored encoding. It is empty once it
	// has expired or was erased.
	Result string

	// Failure is why the request has failed. It is nil in every other state.
	Failure *Failure

	Reference string // the provider's ID for the result, such as a charge ID; set once State is final
	Attempts  int    // times that background work, a client's retry or an operator took the request over
	CreatedAt time.Time
	UpdatedAt time.Time

	// Reason is one sentence on why the state is UNKNOWN. Held reports that the request would go on
	// if an operator stated that the database has lost no commits.
	Reason string
	Held   bool

	// NextAttemptAt is when the next background attempt is due. It is zero if the state is final,
	// or if only evidence or an operator can advance the request.
	NextAttemptAt time.Time

	// WaitUntil is when the provider expects a pending step, such as 3-D Secure authentication, to
	// be over. It comes from the operation's latest [WaitError], and is zero if there was none.
	WaitUntil time.Time
}

func newRecord[In any](g *engine.Guard) (record Record[In], err error) {
	record = Record[In]{
		ID:            g.ID,
		Name:          g.Name,
		Scope:         g.Scope,
		State:         g.State,
		Reference:     g.Reference,
		Attempts:      g.Tries,
		CreatedAt:     g.CreatedAt,
		UpdatedAt:     g.UpdatedAt,
		NextAttemptAt: g.NextAttemptAt(),
		Reason:        g.Explain(),
		Held:          g.Held,
		WaitUntil:     g.WaitUntil,
	}
	if g.State == engine.Succeeded {
		record.Result = string(g.Result)
	}
	if g.State == engine.Failed {
		record.Failure = decodeFailure(g.Result)
	}
	if g.Input != nil {
		record.Input, err = decodeInput[In](g.Input)
	}
	return record, err
}

// Get returns the record with the given ID, or [retrytype.CodeNotFound]. A missing record does not prove that
// the request will not arrive later; use [Runner.Void] to ensure that it can never run.
//
// Here and in the other methods of Runner, id may also be the key that Operation.Call has received.
func (r *Runner[Tx, In, Reply, Out]) Get(ctx context.Context, id retrytype.ID) (Record[In], error) {
	g, err := r.locate(ctx, id)
	if err != nil {
		return Record[In]{}, err
	}
	return newRecord[In](g)
}

// Unresolved returns up to limit PENDING and UNKNOWN records, those whose recovery is due
// first. A record whose input cannot be decoded is returned without it, along with
// an error.
func (r *Runner[Tx, In, Reply, Out]) Unresolved(ctx context.Context, limit int) ([]Record[In], error) {
	if err := checkLimit(limit); err != nil {
		return nil, err
	}
	ctx, cancel := r.client.bound(ctx)
	defer cancel()

	var records []Record[In]
	var decodeErr error
	err := engine.EachUnresolved(ctx, r.client.db, r.records.Service, r.name, scheduler.Cursor{}, func(g *engine.Guard, _ scheduler.Cursor) bool {
		if g.State != engine.Scheduled {
			record, err := newRecord[In](g)
			records = append(records, record)
			decodeErr = cmp.Or(decodeErr, err)
		}
		return len(records) < limit
	})
	if err != nil {
		return records, err
	}
	return records, decodeErr
}

// Report is an outcome that the provider announced, in a verified webhook for example.
type Report[Reply any] struct {
	// Source names where the report came from, such as "webhook", for the audit trail. It is
	// required: 1 to 64 letters, digits, '.', '_' or '-'.
	Source string

	// EventID is the provider's ID for the message that carried the report. If it is set, a
	// redelivery of that message is recognized as a duplicate.
	EventID string

	// Actor and Detail, if set, replace the source and the summary in the audit trail. A reconciliation
	// can name the operator who ran it, and the entry that it found.
	Actor, Detail string

	// Reply and Err state the reported outcome, in the form that Operation.Call would have returned
	// it.
	Reply Reply
	Err   error
}

// ReportResult describes what [Runner.Report] did with a reported outcome.
type ReportResult string

// The possible results of [Runner.Report].
const (
	// ReportApplied means that [Runner.Report] stored the reported outcome as the operation's final
	// result.
	ReportApplied ReportResult = "applied"

	// ReportDuplicate means that a report with the same EventID was already received.
	ReportDuplicate ReportResult = "duplicate"

	// ReportConflict means that the outcome passed to [Runner.Report] contradicts the operation's
	// stored record. The conflict is saved for an operator to review with package admin.
	ReportConflict ReportResult = "conflict"

	// ReportIgnored means that [Runner.Report] left the operation's state unchanged, because the
	// reported outcome agrees with the operation's stored record or is not final.
	ReportIgnored ReportResult = "ignored"
)

// Report finishes a PENDING or UNKNOWN operation with an outcome that the provider announced, in a
// webhook for example. It runs Operation.Commit for a success and Operation.Abort for a failure. It
// returns [retrytype.CodeNotFound], and records nothing, if there is no such operation. It returns
// [retrytype.CodeInvalid] for an incomplete reply; see Operation.CheckReply.
//
// If Commit fails, Report returns an error and should be repeated. Until then, the reported success
// rules out any call that could be a duplicate.
//
// id is the request's ID, or the key that Operation.Call has received, as in retrytype.ID(key). It finds
// only this operation's requests. If those go to several providers or accounts, first check with
// [Runner.Get] that this one went to the report's sender.
func (r *Runner[Tx, In, Reply, Out]) Report(ctx context.Context, id retrytype.ID, report Report[Reply]) (ReportResult, error) {
	if err := CheckExternalCall(ctx); err != nil {
		return "", err
	}
	if err := checkName("Report.Source", report.Source); err != nil {
		return "", err
	}

	var result ReportResult
	err := r.withRecord(id, func(id retrytype.ID) (err error) {
		result, err = r.report(ctx, id, report)
		return err
	})
	return result, err
}

func (r *Runner[Tx, In, Reply, Out]) report(ctx context.Context, id retrytype.ID, report Report[Reply]) (ReportResult, error) {
	if report.Err == nil {
		if err := r.checkReplyFor(ctx, id, report.Reply); err != nil {
			return "", err
		}
	}

	// finding hands back a report.Err that is not final, and such a report is still passed on. Without
	// report.Err, an error means that the reply cannot be encoded.
	f, err := r.finding(report.Source, report.Reply, report.Err)
	if err != nil && report.Err == nil {
		return "", err
	}

	actor := report.Source
	var message *core.InboxEntry
	if report.EventID != "" {
		config := &r.client.config
		message = &core.InboxEntry{
			Consumer:  string(id),
			Source:    report.Source,
			EventID:   retrytype.EscapeID(report.EventID),
			ExpiresAt: config.Clock.Now().Add(config.Retention.Inbox),
		}
		actor += "-" + message.EventID
	}

	out, err := r.engine.Report(ctx, id, f, cmp.Or(report.Actor, actor), report.Detail, message)
	switch {
	case err != nil:
		return "", err
	case out.Moved:
		return ReportApplied, nil
	case out.Repeat:
		return ReportDuplicate, nil
	case out.Note != nil:
		return ReportConflict, nil
	}
	return ReportIgnored, nil
}

// Resolution is an operator's decision about an unknown outcome.
type Resolution[Reply any] struct {
	// State is the outcome that the operator decided on: StateSucceeded, StateFailed, or, if the call
	// never reached the provider, StateVoid.
	State retrytype.State

	Reply   Reply    // the provider's reply, passed to Operation.Commit if State is StateSucceeded
	Failure *Failure // the error that retries get if State is StateFailed; optional

	Actor  string // the operator who decided; required, at most 200 bytes
	Reason string // the evidence for the decision; required, at most 1,000 bytes

	// Force accepts the decision although Operation.Lookup cannot confirm it, and says so in the audit
	// trail. Use it if the search is broken. It overrules neither an outcome that Lookup finds, nor
	// the wait after the last call.
	Force bool
}

// Resolve records an operator's decision on the outcome of an UNKNOWN operation, and runs
// Operation.Commit or Operation.Abort accordingly. If the provider contradicts the decision later,
// a conflict is recorded for review. If the same Actor repeats a resolution, Resolve changes
// nothing and returns nil. If the operation is UNKNOWN only because Commit keeps failing after the
// provider reported success, resolving it as VOID is rejected, and resolving it as FAILED records a
// conflict.
//
// The decision is checked against the record and, if there is one, a new Operation.Lookup. FAILED and VOID
// are accepted only one search lag after the last call; see Operation.SearchLag.
//
// It returns [retrytype.CodeNotFound] if there is no such operation. It returns [retrytype.CodeStateChanged] if the
// operation has otherwise finished, its request is still running, or the evidence is against the decision.
// If it is merely too early, the error's RetryAfter is the time to wait. A PENDING operation whose process
// has crashed counts as UNKNOWN, and so does a SCHEDULED one that was due before the database lost commits.
func (r *Runner[Tx, In, Reply, Out]) Resolve(ctx context.Context, id retrytype.ID, resolution Resolution[Reply]) error {
	return r.resolveAsOf(ctx, id, resolution, r.client.config.Clock.Now())
}

// resolveAsOf is [Runner.Resolve] for a decision that may have waited in a queue.
func (r *Runner[Tx, In, Reply, Out]) resolveAsOf(
	ctx context.Context, id retrytype.ID, resolution Resolution[Reply], decidedAt time.Time,
) error {
	err := errors.Join(
		CheckExternalCall(ctx),
		require(resolution.State.Final(), "Resolution.State must be SUCCEEDED, FAILED or VOID"),
		require(resolution.Failure == nil || resolution.State == retrytype.StateFailed, "Resolution.Failure requires the state FAILED"),
		control.CheckAudit(resolution.Actor, resolution.Reason),
	)
	if err != nil {
		return err
	}
	if err := r.client.passGate(ctx); err != nil {
		return err
	}
	return r.withRecord(id, func(id retrytype.ID) error { return r.resolve(ctx, id, resolution, decidedAt) })
}

func (r *Runner[Tx, In, Reply, Out]) resolve(
	ctx context.Context, id retrytype.ID, resolution Resolution[Reply], decidedAt time.Time,
) (err error) {
	var f engine.Finding
	switch resolution.State {
	case retrytype.StateSucceeded:
		if err := r.checkReplyFor(ctx, id, resolution.Reply); err != nil {
			return err
		}
		f, err = r.finding("operator", resolution.Reply, nil)
	case retrytype.StateFailed:
		f, err = r.finding("operator", resolution.Reply, cmp.Or(resolution.Failure, &Failure{}))
	default:
		f = engine.Finding{State: engine.Void, Commit: withResult(r.resolver.Abort, nil)}
	}
	if err != nil {
		return err
	}
	return r.resolver.Resolve(ctx, id, engine.Resolution{
		Finding:   f,
		By:        resolution.Actor,
		Reason:    resolution.Reason,
		DecidedAt: decidedAt,
		Force:     resolution.Force,
	})
}

// RetryNow makes the next recovery attempt of an UNKNOWN operation due immediately, skipping its
// backoff, and records actor in the audit trail. It returns [retrytype.CodeInProgress] if a recovery attempt
// is running, and [retrytype.CodeNotFound] or [retrytype.CodeStateChanged] as [Runner.Resolve] does.
// It also returns the latter if an attempt could neither repeat the call nor look it up.
func (r *Runner[Tx, In, Reply, Out]) RetryNow(ctx context.Context, id retrytype.ID, actor string) error {
	if err := CheckExternalCall(ctx); err != nil {
		return err
	}
	if err := control.CheckActor(actor); err != nil {
		return err
	}
	if err := r.client.passGate(ctx); err != nil {
		return err
	}
	return r.withRecord(id, func(id retrytype.ID) error { return r.resolver.RetryNow(ctx, id, actor) })
}

func checkLimit(limit int) error {
	return require(limit > 0, "the limit on the number of results must be positive")
}
