// Package entropy generates tokens and jitter from an injected [Source], so that a simulation can
// be reproduced from its seed.
package entropy

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
)

// Source is equivalent to math/rand/v2.Source.
type Source interface {
	Uint64() uint64
}

// System returns the operating system's randomness, safe for concurrent use.
func System() Source { return system{} }

type system struct{}

func (system) Uint64() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails (Go 1.24)
	return binary.BigEndian.Uint64(b[:])
}

// Token returns 128 random bits as 32 hex digits, for example to identify the owner of a lease.
func Token(s Source) string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], s.Uint64())
	binary.BigEndian.PutUint64(b[8:], s.Uint64())
	return hex.EncodeToString(b[:])
}

// Fraction returns a random number in [0, 1), drawn from s.
func Fraction(s Source) float64 { return float64(s.Uint64()>>11) / (1 << 53) }
