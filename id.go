package retryproof

import "github.com/retryproof/retryproof/internal/core"

// ID is an opaque identifier derived from a request, such as "pay_" followed by 32 base32 digits.
// It is the same in every process, cloud region and release. id.Sub("refund") derives a related ID.
type ID = core.ID

// Derive returns a deterministic ID by hashing parts. kind is a lowercase word, such as "pay", that
// becomes the ID's prefix.
func Derive(kind string, parts ...string) ID { return core.Derive(kind, parts...) }

// DeriveScoped returns a deterministic ID by hashing the endpoint, caller and idempotency key of a
// request. kind is the ID's prefix, such as "pay".
func DeriveScoped(kind string, s Scope) ID { return core.DeriveScoped(kind, s) }

// InstallationID is the random identifier of one database, such as "ins_0123456789abcdef". It is
// created with the tables and survives backup and restore. Every idempotency key sent to a provider
// and every event ID sent to a broker starts with it, so that staging and production can share an
// account without their keys colliding. id.Name("x") adds the prefix, returning "ins_…:x".
type InstallationID = core.InstallationID

// CutInstallation splits an idempotency key sent to a provider, such as "ins_…:pay_…:charge", at
// the first colon. It reports false if the key does not start with an [InstallationID], the "ins_…"
// identifier of a database.
func CutInstallation(key string) (id InstallationID, rest string, ok bool) {
	return core.CutInstallation(key)
}

// CheckText returns an error with [CodeInvalid] unless every text is UTF-8 without NUL bytes,
// which all stores can hold. what names the texts in the error message.
func CheckText(what string, texts ...string) error { return core.CheckText(what, texts...) }

// CheckIDs returns an error with [CodeInvalid] unless every ID is UTF-8 without NUL bytes and at
// most [MaxIDBytes] long. what names the IDs in the error message.
func CheckIDs(what string, ids ...string) error { return core.CheckIDs(what, ids...) }

// EscapeID converts an identifier from another system to one that [CheckIDs] accepts. Ordinary
// identifiers are unchanged. Others are quoted, and shortened with a digest if necessary.
func EscapeID(s string) string { return core.EscapeID(s) }

// UnescapeID reverses [EscapeID]. It reports false if EscapeID truncated the identifier, so that
// the original cannot be recovered.
func UnescapeID(s string) (string, bool) { return core.UnescapeID(s) }
