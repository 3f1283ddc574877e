package retrytype

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"strings"
)

// ID is an opaque identifier derived from a request, such as "pay_" followed by base32 digits.
// It is the same in every process, Region and release.
type ID string

// idDigits is Crockford's base32 alphabet.
const idDigits = "0123456789abcdefghjkmnpqrstvwxyz"

var idEncoding = base32.NewEncoding(idDigits).WithPadding(base32.NoPadding)

// digest returns the first 160 bits of the SHA-256 hash of kind and parts, as 32 characters of
// Crockford's base32. Each part is prefixed with its length, so that ("a:b", "c") and ("a", "b:c")
// have different digests.
func digest(kind string, parts ...string) [32]byte {
	text := make([]byte, 0, 512) // usually avoids a heap allocation
	text = appendPart(text, kind)
	for _, p := range parts {
		text = appendPart(text, p)
	}
	sum := sha256.Sum256(text)
	var out [32]byte
	idEncoding.Encode(out[:], sum[:20])
	return out
}

func appendPart(text []byte, part string) []byte {
	return append(binary.BigEndian.AppendUint64(text, uint64(len(part))), part...)
}

// Derive returns a deterministic [ID] of the form "kind_digest". kind is a lowercase word for what
// the ID identifies, and digest is a hash of kind and parts.
//
// Like the API for driver authors, Derive may change in a minor release.
func Derive(kind string, parts ...string) ID {
	sum := digest(kind, parts...)
	return ID(kind + "_" + string(sum[:]))
}

// requestDigits is the length of the hash in a [RequestID]. Its 120 bits fit in a UUID.
const requestDigits = 24

// RequestID returns the ID under which a service stores the request with the endpoint, caller and key
// in s. prefix is "op", unless retryproof.Config.IDPrefixes has another for the endpoint.
//
// Like the API for driver authors, RequestID may change in a minor release.
func RequestID(prefix, service string, s Scope) ID {
	sum := digest("request", service, s.Endpoint, s.Caller, string(s.Key))
	return ID(prefix + "_" + string(sum[:requestDigits]))
}

// Sub derives a related ID by appending parts with colons, as in id.Sub("cancel", "refund"). Use
// constants: it panics if a part is empty or contains ':', which would be ambiguous.
//
// Like the API for driver authors, Sub may change in a minor release.
func (id ID) Sub(parts ...string) string {
	name := append(make([]byte, 0, 96), id...)
	for _, p := range parts {
		if p == "" || strings.ContainsRune(p, ':') {
			panic("retryproof: ID.Sub: each argument must be non-empty and must not contain ':'")
		}
		name = append(append(name, ':'), p...)
	}
	return string(name)
}
