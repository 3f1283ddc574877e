// Package seal encrypts the data that the payment service hands out and reads back: the copies of
// requests that the processor stores, and list cursors.
package seal

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"sync/atomic"

	"github.com/retryproof/retryproof/store"
)

// Keyring provides the key of a database. The key is created on first use.
type Keyring struct {
	DB store.DB

	cached atomic.Pointer[Key]
}

// Key returns the database's encryption key, which it reads only once. If the database has none, it
// stores a random one; store.Identify keeps the first value that any process writes.
func (r *Keyring) Key(ctx context.Context) (*Key, error) {
	if key := r.cached.Load(); key != nil {
		return key, nil
	}

	// An injected random source may be predictable. The value never affects behavior, so
	// simulations stay deterministic.
	secret, err := store.Identify(ctx, r.DB, "backup key", rand.Text()) //nolint:forbidigo // a secret
	if err != nil {
		return nil, err
	}
	key, err := newKey(secret)
	r.cached.Store(key)
	return key, err
}

// Key encrypts with AES-256-GCM. The nonce is an
// HMAC of the input, as in RFC 5297, so equal requests have equal ciphertexts and different ones
// never share a nonce.
type Key struct {
	aead     cipher.AEAD
	nonceKey []byte
}

// newKey derives two independent keys from secret: one to encrypt, and one to compute nonces.
func newKey(secret string) (*Key, error) {
	block, err := aes.NewCipher(mac([]byte(secret), []byte("encryption")))
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	return &Key{aead, mac([]byte(secret), []byte("nonce"))}, nil
}

func mac(key, message []byte) []byte {
	h := hmac.New(sha256.New, key)
	_, _ = h.Write(message)
	return h.Sum(nil)
}

// Seal encrypts text with reference as associated data, so that the result cannot be decrypted for
// another reference.
func (k *Key) Seal(text []byte, reference string) string {
	n := k.aead.NonceSize()
	nonce := mac(mac(k.nonceKey, []byte(reference)), text)[:n:n]
	return base64.RawURLEncoding.EncodeToString(k.aead.Seal(nonce, nonce, text, []byte(reference)))
}

// Open decrypts the output of Seal. It returns nil if sealed is damaged, or was encrypted with
// another key or reference.
func (k *Key) Open(sealed, reference string) []byte {
	data, err := base64.RawURLEncoding.DecodeString(sealed)
	n := k.aead.NonceSize()
	if err != nil || len(data) < n {
		return nil
	}

	text, _ := k.aead.Open(nil, data[:n], data[n:], []byte(reference)) // nil on error
	return text
}
