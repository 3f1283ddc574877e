package engine

import (
	"cmp"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// Short names for the states of an operation.
const (
	Scheduled = retrytype.StateScheduled
	Pending   = retrytype.StatePending
	Unknown   = retrytype.StateUnknown
	Succeeded = retrytype.StateSucceeded
	Failed    = retrytype.StateFailed
	Void      = retrytype.StateVoid
)

// IsOutcome reports whether state is a final state that a record can store.
func IsOutcome(state retrytype.State) bool {
	return state == Succeeded || state == Failed || state == Void
}

// Released is the state of a [Record] whose key was freed because its call had no effect. Outside this
// package such a record counts as absent. It remains so that a delayed insert writes nothing, and the
// next request takes it over.
const Released retrytype.State = "RELEASED"

// API names what has written a record. The values are stored.
type API string

// The values of [API].
const (
	APIDo         API = ""
	APIOnce       API = "once" // also keys.Tx
	APIStart      API = "start"
	APIMiddleware API = "middleware"
	APIRestore    API = "restore" // it was rebuilt from the provider's record
)

// ClaimState is the state of a [Claim].
type ClaimState string

const (
	// InProgress is the [ClaimState] in which the claim's owner is running the operation, under a
	// lease that ends at Claim.Until.
	InProgress ClaimState = "IN_PROGRESS"

	// Complete is the [ClaimState] in which the claim's owner has finished. If the claim has no
	// Response, retries read the operation's state from the [Record].
	Complete ClaimState = "COMPLETE"

	// ClaimVoid is the [ClaimState] of a voided idempotency key. No request with it may run.
	ClaimVoid ClaimState = "VOID"

	// ClaimReleased is the [ClaimState] after the claim's owner has given up the idempotency key without
	// having had any effect. The claim remains as a tombstone, so that a delayed Store.Begin of an
	// earlier request writes nothing. The next request takes it over.
	ClaimReleased ClaimState = "RELEASED"
)

// Response is the copy of an operation's final result that a [Claim] caches for retries.
type Response struct {
	State retrytype.State // the operation's final state: Succeeded or Failed
	Body  []byte          // the encoded result; nil if it must be read from the [Record]
}

// Claim is the expiring record of an idempotency key. It records which request holds the key (its
// owner), and caches the operation's result for retries.
type Claim struct {
	Scope       retrytype.Scope
	RecordID    retrytype.ID
	Fingerprint retrytype.Fingerprint
	State       ClaimState
	Owner       string    // random token of the attempt that holds or last held the claim
	Until       time.Time // end of the owner's lease
	ExpiresAt   time.Time // when readers start to treat the claim as absent; zero while in progress
	Response    *Response

	// withheld reports that the claim has a response, which is not in Response because the main database may
	// lack its writes. fallback, if set, is that response, for when the [Record] cannot be read.
	withheld bool
	fallback *Response
}

// Format prints the claim as %+v whatever the verb. With a verb that does not suit a field, such as
// %d, fmt would reveal the idempotency key.
func (c Claim) Format(s fmt.State, _ rune) {
	type plain Claim
	_, _ = fmt.Fprintf(s, "%+v", plain(c))
}

// Expired reports whether a reader must treat the claim as absent.
func (c *Claim) Expired(now time.Time) bool {
	return !c.ExpiresAt.IsZero() && timelimit.Expired(c.ExpiresAt, now)
}

// Record is the permanent record of an operation. It is committed before the external call is made.
type Record struct {
	// --- The request. Every call uses this section and the next two.

	ID           retrytype.ID
	Installation retrytype.InstallationID
	Service      string
	Name         string // the name under which the operation was defined
	Scope        retrytype.Scope
	Fingerprint  retrytype.Fingerprint // empty if the key was voided before any request arrived
	Input        []byte
	Trace        string        // W3C traceparent of the first request, kept until the state is final
	Destination  string        // where its calls go, if the operation has several destinations
	Tenant       string        // stands for the caller in the scheduler, if Scope has none
	CreatedAt    time.Time     // when the record was stored; Ensure compares it with lost commits
	Timeout      time.Duration // time limit of the external call, as configured for the first attempt
	Repeat       Repeat        // as configured for the first attempt
	SearchLag    time.Duration // as declared for the first attempt, or zero
	KeyFormat    retrytype.KeyFormat

	// DecodedInput is a copy of Input that a check in this attempt has decoded, and that no function of
	// the application has seen. The call takes it, to save decoding Input again. It is never stored.
	DecodedInput any

	// API is what has written the record. Version and Prepared describe the release that did: its
	// Operation.Version, and whether it ran Operation.Prepare.
	API      API
	Version  int
	Prepared bool

	// --- Its progress.

	State     retrytype.State
	UpdatedAt time.Time

	// ChangedBy is the ID of the request attempt, [Resolver] or operator that last changed the state.
	// It lets a writer whose COMMIT was not acknowledged recognize its own write.
	ChangedBy string

	// Item holds the lease and the time of the next background attempt. Its owner is a request attempt,
	// a [Resolver] or an operator, and Tries counts the leases after that of the first request.
	scheduler.Item

	// FirstCallAt is when the first call began that may have taken effect. Until there has been an
	// attempt, it is CreatedAt.
	FirstCallAt time.Time

	// Calls is the number of calls that may have had an effect, and countedLeases names the latest of their
	// attempts; see calls.go. Once the state is final, it is kept only if there may be copies, or if
	// no evidence has confirmed that the calls had no effect.
	Calls         int
	countedLeases string

	// CallingUntil is when the call of the latest counted attempt must have ended, until that attempt
	// reports. DoubtUntil is when the last other call has ended that may have taken effect.
	CallingUntil, DoubtUntil time.Time

	// --- Its outcome.

	Reference  string          // the provider's ID for the call, such as a charge ID
	SavedReply []byte          // the provider's reply, kept until the application's Operation.Commit succeeds
	SavedState retrytype.State // the provider's reported outcome, kept until Operation.Commit succeeds
	Result     []byte          // the encoded result; nil until the state is final, and after expiry or erasure

	// ExpiresAt is when the record shrinks to a tombstone. It is zero until the state is final, and if
	// the record is kept forever.
	ExpiresAt time.Time

	// --- An unknown outcome, and the searches for it.

	// Reason is why the outcome is unknown.
	Reason Reason

	// WaitUntil is when the outcome is expected if the operation is waiting for something, such as a
	// buyer's 3-D Secure authentication. It is copied from the latest core.WaitError.
	WaitUntil time.Time

	// HungUntil is in the future while a call is running after its timeout; see hung.go.
	HungUntil time.Time

	// EmptySince is when the first of the searches began that have all been empty since that call.
	EmptySince time.Time

	// UnconfirmedFailure is the provider's rejection of a repeated call, encoded like SavedReply. It
	// becomes the outcome once the searches are settled.
	UnconfirmedFailure []byte

	// Unsearchable is set if a release without a Lookup may have made a call. That call may lack the
	// reference that a later release searches for, so searches do not show that it had no effect.
	Unsearchable bool

	// --- Calls beyond what Repeat allows.

	// Granted is the value up to which Calls may grow whatever Repeat says, and Grant on what terms.
	Granted int
	Grant   Grant

	// SearchGrants counts the calls that settled searches have allowed.
	SearchGrants int

	// pastFailures has a line for each time that the record has failed; see [Record.mayBePastFailure].
	pastFailures string

	// --- Start times and deadlines.

	StartAt  time.Time // the time that the application has asked for, if any
	GiveUpAt time.Time // if set, no call starts after this time

	// FirstCallBy, if set, is when a job or a request of Do expires if every call has ended in NoEffect.
	FirstCallBy time.Time

	// --- A key that is freed because its call had no effect.

	// FreedBy is the attempt that last freed the key. It is set only for Operation.Prepare.
	FreedBy string

	// rejectedAttempt had no effect, but could not free the key because Operation.Abort failed.
	rejectedAttempt string

	// --- Work for an operator.

	// Contested is set once the operation has had a conflict, even after that is dismissed.
	Contested bool

	// NeedsReview is set if a started operation has failed without Operation.Abort to handle that,
	// or is owed, until an operator dismisses it.
	NeedsReview bool

	// Halted is set if the application's Operation.Commit function wrongly committed or rolled back
	// the transaction that it was given. Some of its writes may have committed, so only an operator
	// may run it again.
	Halted bool

	// Aborted and Redacted report that Operation.Abort and Redact have been applied to a failed operation.
	Aborted, Redacted bool

	// --- Jobs and sagas.

	// Job is set if the record gives up instead of waiting for an operator; see job.go.
	Job bool

	// SagaStatus is set on the root of a saga, and owedUndos names the undos that have not succeeded.
	SagaStatus string
	owedUndos  string

	// CancelRequested is set on a step whose saga is to be undone. It gets no first call, but one that
	// is in doubt may be repeated.
	CancelRequested bool

	// Debt is set if the operation had to succeed, and has not; see Records.MustSucceed.
	Debt Debt

	// --- Lost commits.

	// Held is set if an UNKNOWN operation would be called, had the database not possibly lost commits.
	Held bool

	// CallAgainIfHeld is the setting of the release that stored a request of Do, until that has ended.
	CallAgainIfHeld bool

	// Listed is set if the check after a restore has found the call at the provider.
	Listed bool

	// SucceededOnce is set while a job runs again, after a run that returned nil but may have lost its
	// commits. The job then ends as SUCCEEDED where it would otherwise fail; see rerun.go.
	SucceededOnce bool

	// Age is how long before its Start a lost run of the same hook, job or subscriber may have started the
	// operation. It is kept until the first claim, and set again if overdue work is postponed, or a late
	// attempt withdraws the only call.
	Age time.Duration

	// DueBeforeLoss is when the record became due, if that was before a loss which does not hold it: it
	// is a job, or an operator has ruled the loss out. The work that it starts dates from that time.
	DueBeforeLoss time.Time

	// --- Erasure and retention.

	// CausedBy is whose searches and erasures find the record.
	CausedBy core.Callers

	// redactedInput replaces Input when an operator dismisses the failure. It is stored in advance,
	// because the operator's tool may not have the application's code.
	redactedInput []byte

	// RedactedResult replaces Result when an operator erases the caller's data. It may be nil.
	RedactedResult []byte

	// KeepsKey is set if a record of retryproof.Once loses only its result when it expires.
	KeepsKey bool

	// KeyExpiresAt is when a record with KeepsKey is deleted. Zero means never.
	KeyExpiresAt time.Time

	// NoTombstone is set if the record is deleted when it expires, because no retry can bring its key.
	NoTombstone bool
}

// ResultKeptUntil returns a time until which the result of a finished operation is certain to be
// kept. keep is Config.ResponseTTL.
func (rec *Record) ResultKeptUntil(now time.Time, keep time.Duration) time.Time {
	// Every result is kept for keep. A small one then stays until the record expires, if it ever does.
	if until := rec.UpdatedAt.Add(keep); until.After(now) || len(rec.Result) > maxSmallResult {
		return until
	}
	return cmp.Or(rec.ExpiresAt, now.Add(keep))
}

// Tombstone reports whether only the ID, the state and a shortened fingerprint remain.
func (rec *Record) Tombstone() bool { return rec.Name == "" && rec.API != APIOnce }

func (rec *Record) unlessReleased() *Record {
	if rec == nil || rec.State == Released {
		return nil
	}
	return rec
}

// waitGrace is how long an operation may stay unfinished after its outcome was expected
// (Record.WaitUntil) before it needs an operator's attention.
const waitGrace = 5 * time.Minute

// Waiting reports whether the operation is waiting for something such as 3-D Secure, and its
// outcome is not yet overdue (WaitUntil plus a grace period). It then needs no operator's
// attention.
func (rec *Record) Waiting(now time.Time) bool { return now.Before(rec.WaitUntil.Add(waitGrace)) }

// ProviderKey derives the idempotency key that is sent to the provider. It is the same for every
// attempt, and empty for a tombstone and for retryproof.Once.
func (rec Record) ProviderKey() string {
	if rec.Name == "" {
		return ""
	}
	return rec.Installation.ProviderKey(rec.ID, rec.KeyFormat)
}

// Format prints only the ID and state, so that neither the key nor the input reaches a log.
func (rec Record) Format(s fmt.State, _ rune) { _, _ = fmt.Fprintf(s, "%s (%s)", rec.ID, rec.State) }

// Snapshot holds the [Claim] and [Record] of one operation. An absent or expired record is nil. A
// store may also omit the record if the claim holds a response.
type Snapshot struct {
	Key    *Claim
	Record *Record
}

// GivesUp reports whether the application's deadline has passed.
func (rec *Record) GivesUp(now time.Time) bool {
	return !rec.GiveUpAt.IsZero() && !now.Before(rec.GiveUpAt)
}

// firstCallDeadline returns when rec expires if it has not been called, or the zero time. The
// application's own deadline takes precedence.
func (rec *Record) firstCallDeadline() time.Time { return cmp.Or(rec.GiveUpAt, rec.FirstCallBy) }

func (rec *Record) tooLateForFirstCall(now time.Time) bool {
	deadline := rec.firstCallDeadline()
	return !deadline.IsZero() && !now.Before(deadline)
}

// endsUncalled reports whether rec fails instead of making a first call.
func (rec *Record) endsUncalled(now time.Time) bool {
	return rec.CancelRequested || rec.tooLateForFirstCall(now)
}
