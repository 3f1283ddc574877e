package retrytype

import (
	"crypto/sha256"
	"fmt"
)

// KeyFormat is the form of the idempotency keys that are sent to a provider.
type KeyFormat string

const (
	// KeyCompact, the zero value, is 26 lowercase letters and digits. It fits the limits that
	// vendors document: 32 characters without colons at Amazon Pay, 40 at Worldline, 45 at Square
	// and 255 at Stripe.
	KeyCompact KeyFormat = ""

	// KeyUUID is a UUID, for providers that require one. It is marked as version 4, because many
	// validators reject version 8, which RFC 9562 assigns to SHA-256.
	KeyUUID KeyFormat = "uuid"
)

// Derive returns the key for name: the first 128 bits of its SHA-256 hash, in format f. The result
// is the same in every release. It panics if f is not one of the constants.
//
// The library derives the key of an operation from "installation ID:operation ID:operation name".
// To make several calls under one key, derive one for each, as in KeyCompact.Derive(key+":capture").
func (f KeyFormat) Derive(name string) string {
	sum := sha256.Sum256([]byte(name))
	switch f {
	case KeyCompact:
		return idEncoding.EncodeToString(sum[:16])
	case KeyUUID:
		sum[6], sum[8] = sum[6]&0x0f|0x40, sum[8]&0x3f|0x80
		return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
	}
	panic("retryproof: invalid KeyFormat; use KeyCompact or KeyUUID")
}
