package retryproof

import "github.com/retryproof/retryproof/internal/core"

// Key is an idempotency key: a string that the client chooses before its first attempt and sends
// with every retry. Package fmt and package slog print only a digest of it; use string(key) for
// the value, and key.Header() for an Idempotency-Key header.
type Key = core.Key

// Scope identifies one request. Requests are duplicates only if all three fields are equal:
//
//	Endpoint string // the action, such as "POST /orders" or "daily-report"; at most 1,536 bytes
//	Caller   string // the authenticated user or tenant; at most 512 bytes
//	Key      Key    // the idempotency key; at most 255 bytes
//
// Set Caller whenever clients choose the key. Otherwise one client could read another's result.
type Scope = core.Scope

// The maximum lengths of idempotency keys and IDs, in bytes.
const (
	MaxKeyBytes = core.MaxKeyBytes // maximum length of an idempotency key: 255 bytes
	MaxIDBytes  = core.MaxIDBytes  // maximum length of an indexed string, such as an event ID: 512 bytes
)

// ParseKey validates a key from untrusted input. A key has 1 to 255 visible ASCII characters and
// must not contain an email address. Errors have [CodeKeyMissing] or [CodeKeyMalformed].
func ParseKey(s string) (Key, error) { return core.ParseKey(s) }

// KeyFromHeader parses the values of an Idempotency-Key header. It accepts exactly one value,
// either bare or quoted (RFC 8941 §3.3.3), and validates it with [ParseKey].
func KeyFromHeader(values []string) (Key, error) { return core.KeyFromHeader(values) }

// Fingerprint is a hash of the fields that define a request. An idempotency key that is reused with
// another fingerprint is rejected. Compare fingerprints with their Same method.
type Fingerprint = core.Fingerprint

// Field is one input of [FingerprintOf]. To add a field in a later release without rejecting
// retries of older requests, mark it with a version: Text("coupon", coupon).Since(2).
type Field = core.Field

// FingerprintOf hashes the names, types and values of fields, in the order given.
func FingerprintOf(fields ...Field) Fingerprint { return core.FingerprintOf(fields...) }

// Text returns a string field for [FingerprintOf]. The value is hashed byte for byte, without
// Unicode normalization.
func Text(name, value string) Field { return core.Text(name, value) }

// Int returns an integer field for [FingerprintOf].
func Int(name string, value int64) Field { return core.Int(name, value) }

// PeriodKey returns the idempotency key of a job that runs once per period. subject names the job.
// start is the beginning of the period: "2026-03", "2026-03-29" or "2026-03-29T10:59". Take it from
// the schedule rather than the clock, so that a late or repeated run has the same key. Other
// formats and an empty subject return [CodeInvalid].
func PeriodKey(subject, start string) (Key, error) { return core.PeriodKey(subject, start) }
