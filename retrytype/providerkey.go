package retrytype

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"strings"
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
// To make several calls under one key, derive one for each, as in KeyCompact.Derive(key+":capture").
func (f KeyFormat) Derive(name string) string {
	sum := sha256.Sum256([]byte(name))
	return f.encode(sum[:16])
}

// encode formats the first 16 bytes of sum as a key. For a UUID, it overwrites the version and
// variant bits in sum.
func (f KeyFormat) encode(sum []byte) string {
	switch f {
	case KeyCompact:
		return idEncoding.EncodeToString(sum[:16])
	case KeyUUID:
		sum[6], sum[8] = sum[6]&0x0f|0x40, sum[8]&0x3f|0x80 // version 4, and the variant of RFC 9562
		return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
	}
	panic("retryproof: invalid KeyFormat; use KeyCompact or KeyUUID")
}

// ProviderKey returns the key that a provider receives for the request id, or "" if that is not a
// [RequestID]. It differs between installations, and [InstallationID.ParseProviderKey] reverses it.
//
// Like the API for driver authors, ProviderKey may change in a minor release.
func (l InstallationID) ProviderKey(id ID, format KeyFormat) string {
	_, digits, _ := strings.Cut(string(id), "_")
	hash, err := idEncoding.DecodeString(digits)
	if err != nil || len(hash) != hashBytes {
		return ""
	}
	l.mask(hash)

	// A UUID has its version and variant in the upper halves of bytes 6 and 8. So that no bit of the
	// 15-byte hash is lost, those two halves are saved in a 16th byte first.
	hash = append(hash, hash[6]&0xf0|hash[8]>>4)
	hash[6], hash[8] = hash[6]&0x0f|0x40, hash[8]&0x0f|0x80
	return format.encode(hash)
}

// ParseProviderKey returns the ID, with the given prefix, whose [InstallationID.ProviderKey] is key in
// either format and case. The key of another installation yields an ID that has no record.
//
// Like the API for driver authors, ParseProviderKey may change in a minor release.
func (l InstallationID) ParseProviderKey(prefix, key string) (ID, bool) {
	key = strings.ToLower(key)
	format, decode := KeyCompact, idEncoding.DecodeString
	if strings.Contains(key, "-") {
		format, decode = KeyUUID, hex.DecodeString
	}
	raw, err := decode(strings.ReplaceAll(key, "-", ""))
	if err != nil || len(raw) != hashBytes+1 {
		return "", false
	}

	// The last byte holds the upper halves of bytes 6 and 8, which ProviderKey has overwritten.
	hash, moved := raw[:hashBytes], raw[hashBytes]
	hash[6], hash[8] = hash[6]&0x0f|moved&0xf0, hash[8]&0x0f|moved<<4
	l.mask(hash)

	id := ID(prefix + "_" + idEncoding.EncodeToString(hash))
	// Decoding ignores some bits and the position of hyphens, so accept only the exact key.
	if l.ProviderKey(id, format) != key {
		return "", false
	}
	return id, true
}

// hashBytes is the size of the hash in a [RequestID].
const hashBytes = requestDigits * 5 / 8

// mask XORs hash, in place, with bytes derived from the installation ID, so that two installations send
// different provider keys for the same request. A second call restores the original hash.
func (l InstallationID) mask(hash []byte) {
	pad := sha256.Sum256([]byte(l.Name("provider key")))
	subtle.XORBytes(hash, hash, pad[:])
}
