package store

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

type identity struct{ name, value string }

var identities = NewTable("identities", func(r *identity, c *Columns) {
	Text(c, "name", &r.name)
	c.Key()
	Text(c, "value", &r.value)
})

func (i *identity) text() string {
	if i == nil {
		return ""
	}
	return i.value
}

// Identities is the table of permanent name-value pairs, such as the database's installation ID,
// that [Identify] and [LoadID] use. Every driver must create it.
var Identities = identities.Schema

// LoadID reads the installation ID, the random ID that permanently identifies a database, from db
// into instance. It generates and stores the ID on first use. Replicas and restored backups have
// the same ID. If r is nil, crypto/rand is used.
func LoadID(ctx context.Context, db DB, instance *Instance, r rand.Source) error {
	if r == nil {
		r = entropy.System()
	}

	generated := core.NewInstallationID(entropy.Token(r))
	id, err := Identify(ctx, db, "installation", string(generated))
	instance.SetID(retrytype.InstallationID(id))
	return err
}

// Identity returns the value that [Identify] stored under name, or "" if there is none.
func Identity(ctx context.Context, db DB, name string) (string, error) {
	known, err := identities.Find(ctx, db, S(name))
	return known.text(), err
}

// Identify stores value under name permanently, unless the name already has a value. It returns
// the stored value, so the first caller wins.
func Identify(ctx context.Context, db DB, name, value string) (string, error) {
	// Read first, because the database may be read-only.
	if known, err := Identity(ctx, db, name); err != nil || known != "" {
		return known, err
	}

	return UpdateResult(ctx, db, time.Time{}, func(tx *Tx) (string, error) {
		if known := identities.Get(tx, S(name)); known != nil {
			return known.text(), nil
		}
		identities.Put(tx, &identity{name, value})
		return value, nil
	}, identities.At(S(name)))
}
