package retryproof

import "github.com/retryproof/retryproof/retrytype"

// Transitional names.
type (
	Field          = retrytype.Field
	Fingerprint    = retrytype.Fingerprint
	ID             = retrytype.ID
	InstallationID = retrytype.InstallationID
	Key            = retrytype.Key
	Scope          = retrytype.Scope
	Outcome        = retrytype.Outcome
	Code           = retrytype.Code
	Error          = retrytype.Error
	State          = retrytype.State
)

// Transitional names.
var (
	Text            = retrytype.Text
	Int             = retrytype.Int
	FingerprintOf   = retrytype.FingerprintOf
	Derive          = retrytype.Derive
	DeriveScoped    = retrytype.DeriveScoped
	CutInstallation = retrytype.CutInstallation
	ParseKey        = retrytype.ParseKey
	KeyFromHeader   = retrytype.KeyFromHeader
	OutcomeOf       = retrytype.OutcomeOf
	CodeOf          = retrytype.CodeOf
	Reject          = retrytype.Reject
	PeriodKey       = retrytype.PeriodKey
	CheckText       = retrytype.CheckText
	CheckIDs        = retrytype.CheckIDs
	EscapeID        = retrytype.EscapeID
	UnescapeID      = retrytype.UnescapeID
)

// Transitional names.
const (
	MaxKeyBytes       = retrytype.MaxKeyBytes
	MaxIDBytes        = retrytype.MaxIDBytes
	Unknown           = retrytype.Unknown
	NotDone           = retrytype.NotDone
	Done              = retrytype.Done
	CodeKeyMissing    = retrytype.CodeKeyMissing
	CodeKeyMalformed  = retrytype.CodeKeyMalformed
	CodeInvalid       = retrytype.CodeInvalid
	CodeUnauthorized  = retrytype.CodeUnauthorized
	CodeForbidden     = retrytype.CodeForbidden
	CodeNotFound      = retrytype.CodeNotFound
	CodeInProgress    = retrytype.CodeInProgress
	CodeVoid          = retrytype.CodeVoid
	CodeStateChanged  = retrytype.CodeStateChanged
	CodeOtherRegion   = retrytype.CodeOtherRegion
	CodeResultExpired = retrytype.CodeResultExpired
	CodeFailed        = retrytype.CodeFailed
	CodeTooLarge      = retrytype.CodeTooLarge
	CodeKeyReused     = retrytype.CodeKeyReused
	CodeLimitExceeded = retrytype.CodeLimitExceeded
	CodeRateLimited   = retrytype.CodeRateLimited
	CodePermanent     = retrytype.CodePermanent
	CodeTooLate       = retrytype.CodeTooLate
	CodeUnavailable   = retrytype.CodeUnavailable
	CodeConflict      = retrytype.CodeConflict
	CodeReadOnly      = retrytype.CodeReadOnly
	CodeUnknown       = retrytype.CodeUnknown
	StatePending      = retrytype.StatePending
	StateUnknown      = retrytype.StateUnknown
	StateSucceeded    = retrytype.StateSucceeded
	StateFailed       = retrytype.StateFailed
	StateVoid         = retrytype.StateVoid
)
