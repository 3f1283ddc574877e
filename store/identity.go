package store

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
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

// Identities is a table that drivers add to those of a program.
var Identities = identities.Schema

// LoadID gives a database that was just opened the id that its tables have, or a new one. A
// copy of the database has the same.
func LoadID(ctx context.Context, db DB, on *Instance, r entropy.Source) error {
	id, err := Identify(ctx, db, "ledger", string(core.NewInstallationID(entropy.Token(r))))
	on.SetID(core.InstallationID(id))
	return err
}

// SameDatabase refuses a transaction of another database than the store's, whose rows nobody would find.
func SameDatabase(ctx context.Context, tx DB) error {
	known, err := identities.Find(ctx, tx, S("ledger"))
	if err == nil && known.text() != string(tx.ID()) {
		err = Invalid("the transaction is of another database than the store: open both by one URL")
	}
	return err
}

// Identify keeps who somebody is, for ever: the first call for a name decides, and every call
// returns what that one brought.
func Identify(ctx context.Context, db DB, name, value string) (string, error) {
	if known, err := identities.Find(ctx, db, S(name)); err != nil || known != nil { // a database may be read-only
		return known.text(), err
	}
	return UpdateResult(ctx, db, time.Time{}, func(tx *Tx) (string, error) {
		if known := identities.Get(tx, S(name)); known != nil {
			return known.text(), nil
		}
		identities.Put(tx, &identity{name, value})
		return value, nil
	}, identities.At(S(name)))
}
