package repair

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/seal"
	"github.com/retryproof/retryproof/retrytype"
)

// backup is a copy of a payment or refund request that is stored in the processor's metadata, so
// that the request can be rebuilt if the database loses it. It is encrypted, because it names the
// buyer. Later releases must be able to decode it.
type backup struct {
	Endpoint string            `json:"endpoint"`
	Caller   string            `json:"caller"`
	Key      retrytype.Key     `json:"key"`
	Transfer payments.Transfer `json:"transfer"`
}

func (b backup) scope() retrytype.Scope {
	return retrytype.Scope{Endpoint: b.Endpoint, Caller: b.Caller, Key: b.Key}
}

// Backup implements [payments.Restorer]. It returns the encrypted copy of the current request, or ""
// without Deps.Lister, because lost requests are then not rebuilt.
func (o *operation) Backup(ctx context.Context, t payments.Transfer) (string, error) {
	if o.s.deps.Lister == nil {
		return "", nil
	}
	key, err := o.s.keyring.Key(ctx)
	if err != nil {
		return "", retrytype.Reject(retrytype.CodeUnavailable,
			"the encryption key for request backups cannot be read from the database", err)
	}

	// The processor rejects a retry with other parameters, so leave out what differs between them.
	t.Trace = ""
	t.Shown = ""
	t.RebuiltFrom = time.Time{}
	attempt, _ := retryproof.AttemptFromContext(ctx)
	scope := attempt.Scope
	request := backup{Endpoint: scope.Endpoint, Caller: scope.Caller, Key: scope.Key, Transfer: t}
	return key.Seal(conv.JSON(request), o.s.system.Reference(t.ID())), nil
}

// openBackup decrypts and decodes the request backup stored with a charge or refund at the processor.
func openBackup(key *seal.Key, r payments.Record) (b backup, err error) {
	if r.Backup == "" {
		return b, errors.New("the card processor's charge or refund has no backup of the " +
			"original request in its metadata")
	}
	if json.Unmarshal(key.Open(r.Backup, r.Reference), &b) != nil {
		return b, errors.New("the backup of the original request in the card processor's metadata " +
			"is damaged or was encrypted with another key")
	}
	return b, nil
}
