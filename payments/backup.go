package payments

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
)

// backup is a copy of a payment or refund request that is stored in the processor's metadata, so
// that the request can be rebuilt if the database loses it. It is encrypted, because it names the
// buyer. Later releases must be able to decode it.
type backup struct {
	Endpoint string         `json:"endpoint"`
	Caller   string         `json:"caller"`
	Key      retryproof.Key `json:"key"`
	Transfer transfer       `json:"transfer"`
}

func (b backup) scope() retryproof.Scope {
	return retryproof.Scope{Endpoint: b.Endpoint, Caller: b.Caller, Key: b.Key}
}

// backupOf returns the encrypted copy of the current request that is sent to the processor as
// metadata. It returns "" without Deps.Lister, because lost requests are then not rebuilt.
func (s *System) backupOf(ctx context.Context, t transfer) (string, error) {
	if s.deps.Lister == nil {
		return "", nil
	}
	key, err := s.backupKey(ctx)
	if err != nil {
		return "", retryproof.Reject(retryproof.CodeUnavailable, "the encryption key for request backups cannot be read from the database", err)
	}

	// The processor rejects a retry with other parameters, so leave out what differs between them.
	t.Trace, t.RebuiltFrom = "", time.Time{}
	attempt, _ := retryproof.AttemptFromContext(ctx)
	scope := attempt.Scope
	return key.seal(jsonOf(backup{scope.Endpoint, scope.Caller, scope.Key, t}), s.reference(t.id())), nil
}

// backupKey returns the key that encrypts list cursors and the copies of requests that are stored
// at the processor. It reads the key from the database on first use and caches it.
func (s *System) backupKey(ctx context.Context) (*backupKey, error) {
	if key := s.cachedKey.Load(); key != nil {
		return key, nil
	}

	secret, err := backupSecret(ctx, s.deps.DB)
	if err != nil {
		return nil, err
	}
	key, err := newBackupKey(secret)
	s.cachedKey.Store(key)
	return key, err
}

// backupKey encrypts the request backups stored at the processor, with AES-256-GCM. The nonce is an
// HMAC of the input, as in RFC 5297, so equal requests have equal ciphertexts and different ones
// never share a nonce.
type backupKey struct {
	aead     cipher.AEAD
	nonceKey []byte
}

func newBackupKey(secret string) (*backupKey, error) {
	block, err := aes.NewCipher(mac([]byte(secret), []byte("encryption")))
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	return &backupKey{aead, mac([]byte(secret), []byte("nonce"))}, nil
}

func mac(key, message []byte) []byte {
	h := hmac.New(sha256.New, key)
	_, _ = h.Write(message)
	return h.Sum(nil)
}

// seal encrypts text with reference as associated data, so that the result cannot be decrypted for
// a charge or refund with another reference.
func (k *backupKey) seal(text []byte, reference string) string {
	n := k.aead.NonceSize()
	nonce := mac(mac(k.nonceKey, []byte(reference)), text)[:n:n]
	return base64.RawURLEncoding.EncodeToString(k.aead.Seal(nonce, nonce, text, []byte(reference)))
}

// unseal decrypts the output of seal. It returns nil if sealed is damaged, or was encrypted with
// another key or reference.
func (k *backupKey) unseal(sealed, reference string) []byte {
	data, err := base64.RawURLEncoding.DecodeString(sealed)
	n := k.aead.NonceSize()
	if err != nil || len(data) < n {
		return nil
	}

	text, _ := k.aead.Open(nil, data[:n], data[n:], []byte(reference)) // nil on error
	return text
}

// open decrypts and decodes the request backup stored with a charge or refund at the processor.
func (k *backupKey) open(r record) (b backup, err error) {
	if r.backup == "" {
		return b, errors.New("the card processor's charge or refund has no backup of the original request in its metadata")
	}
	if json.Unmarshal(k.unseal(r.backup, r.reference), &b) != nil {
		return b, errors.New("the backup of the original request in the card processor's metadata " +
			"is damaged or was encrypted with another key")
	}
	return b, nil
}
