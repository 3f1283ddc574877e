package engine

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// Finding is a report of an operation's outcome. It comes from the provider (as the reply to the
// external call, a status lookup or a webhook) or from an operator.
type Finding struct {
	Source    string          // where the reported outcome came from, such as "lookup"; empty if no provider was involved
	State     retrytype.State // the reported outcome; Unknown if the provider has not decided yet
	Reference string          // the provider's ID for the call, such as a charge ID, if known

	// Summary describes a failure. CoversEarlierCalls reports that the failure also shows that no
	// earlier call of the operation took effect.
	Summary            string
	CoversEarlierCalls bool

	// MayBeResent reports that a failure may be the response to a resend of the SDK.
	MayBeResent bool
	Vague       bool // as in [core.MayBeResent]

	// Resent reports that the call was seen to make several sends, of which the failure covers only the last.
	Resent bool

	WaitUntil time.Time // if set, when the provider expects to have decided
	Service   string    // if set, the service in another Region that must continue the operation

	// Mismatch, if set, describes how the provider's record differs from the operation's input. Such
	// a finding is recorded as a conflict and does not decide the outcome.
	Mismatch string

	// MayBeDoubled reports that a call that must not be repeated has succeeded after one of its requests
	// got no response. The success counts, and is also recorded as a conflict.
	MayBeDoubled bool

	// OfLaterCall reports that a failure is that of a later call, and that only empty lookups speak for the
	// earlier ones. Without a Reference it may be the rejection of a duplicate, so it is also a conflict.
	OfLaterCall bool

	// Result is the encoded result to store with the operation's final state. If Commit, the
	// application's function that records the outcome, is set, its return value is stored instead.
	Result []byte
	Commit func(ctx context.Context, rec *Record) ([]byte, error)

	// Save encodes the provider's reply for storage, so that the application's Commit function can be
	// retried without calling the provider again. It returns nil if encoding fails, and is required if
	// Commit is set.
	Save func() []byte
}

// FailureCause is the part of a failed record's Result that only operators see. It is stored beside the
// fields of retryproof.Failure, because a finished record keeps no error in its timeline.
type FailureCause struct {
	Cause    string    `json:"cause,omitempty"`
	Deadline time.Time `json:"deadline,omitzero"` // set if the work has expired
}

func (f Finding) decisive() bool { return f.State.Final() && f.Mismatch == "" }

// hasOneRecordAtProvider reports whether the provider has deduplicated all calls of rec, so that the
// failure in its record covers them all. A [Grant] can allow a call after it has forgotten the key.
func (rec *Record) hasOneRecordAtProvider() bool {
	return rec.Repeat.Window > 0 && (rec.Granted == 0 || rec.Grant == GrantRepeat)
}

func (f Finding) String() string {
	return fmt.Sprintf("%s reported %s as %s", f.Source, cmp.Or(f.Reference, "the call"), f.State)
}

// conflict returns a function for TransitionParams.Note, which adds a conflict to the audit trail
// if the finding f contradicts the stored operation.
func (f Finding) conflict(by string, now time.Time) func(*Record) *Evidence {
	return func(rec *Record) *Evidence {
		name, detail := f.contradiction(rec)
		if detail == "" {
			return nil
		}
		return NewEvidence(EvidenceConflict, name, by, detail, now)
	}
}

// contradiction describes how the finding f disagrees with the stored operation rec, or returns empty
// strings. name identifies the audit trail entry. It does not depend on f.Source, so a disagreement
// is recorded once even if several sources report it.
func (f Finding) contradiction(rec *Record) (name, detail string) {
	storedSuccess := rec.State == Succeeded
	reportedSuccess := f.State == Succeeded
	bothFinal := rec.State.Final() && f.State.Final()
	otherReference := rec.Reference != "" && f.Reference != "" && f.Reference != rec.Reference
	secondSuccess := storedSuccess && reportedSuccess && otherReference

	switch {
	case rec.Retries(): // it may run twice, and its failure or cancellation does not rule out an effect
		return "", ""
	case bothFinal && storedSuccess != reportedSuccess:
		return f.Reference + " " + string(f.State), fmt.Sprintf("%s, but the operation is recorded as %s", f, rec.State)
	case rec.savedSuccessRefutes(f.State):
		return f.Reference + " " + string(f.State), fmt.Sprintf("%s, but the provider earlier reported a success", f)
	case f.Mismatch != "":
		return f.Reference, fmt.Sprintf("%s reported %s: %s",
			f.Source, cmp.Or(f.Reference, "a mismatch"), f.Mismatch)
	case secondSuccess && rec.Calls <= 1: // a higher count remains only if copies were accepted
		return f.Reference + " duplicate", fmt.Sprintf("%s, but the operation succeeded with reference %s",
			f, rec.Reference)
	case f.OfLaterCall && f.Reference == "":
		return "later call", fmt.Sprintf("a later call was rejected (%s), and an earlier call may have taken effect "+
			"although no lookup shows it; check the provider", f.Summary)
	case f.MayBeDoubled:
		return "resent", fmt.Sprintf("%s after an earlier HTTP request got no response; "+
			"check the provider for a duplicate, turn off the SDK's retries, and use an HTTP/1.1 client without keep-alives: "+
			"https://github.com/retryproof/retryproof/blob/main/docs/library/providers-without-keys.md", f)
	}
	return "", ""
}

// Report records an outcome of the operation id that the provider sent unprompted, such as in a
// webhook. If message is not nil, it is recorded in the inbox in the same transaction, so a
// redelivery changes nothing.
func (e *Engine) Report(
	ctx context.Context, id retrytype.ID, f Finding, by, detail string, message *core.InboxEntry,
) (TransitionResult, error) {
	out, err := e.Transition(ctx, reportParams(f, id, by, detail, message, e.config.Clock.Now()))
	if isHookError(err) && f.State == Succeeded {
		e.rememberSuccess(ctx, id)
	}
	if err != nil {
		return out, err
	}
	if out.Record == nil {
		return out, ErrNotFound
	}
	return out, nil
}

// rememberSuccess stores that the provider has reported a success, after the application's Commit has
// failed for that report. This keeps the operation from being voided or called again at the risk of a
// duplicate.
//
// The reported reply is not stored. It may be what made Commit fail, and recovery would keep using it
// instead of getting a reply from a lookup.
func (e *Engine) rememberSuccess(ctx context.Context, id retrytype.ID) {
	learn := func(rec *Record) {
		if rec.SavedState == "" {
			rec.SavedState = Succeeded
		}
	}
	// The report fails in any case, so the provider delivers it again.
	_, _ = e.Transition(ctx, learnParams(id, e.config.Clock.Now(), learn))
}

// ErrNotFound reports that no operation has the given ID.
var ErrNotFound = retrytype.Reject(retrytype.CodeNotFound, "operation not found", nil)
