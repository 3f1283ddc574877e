package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// Config says which database to open and how to behave in it. For [Open] only URL is
// needed, for [New] nothing.
type Config struct {
	// URL is a postgres:// URL or a libpq keyword string. [New] does not use it. Defaults to
	// libpq's environment variables and defaults.
	URL string
	// Tables are those that the program uses, such as payments.Tables(). Defaults to none: nothing
	// is checked or made.
	Tables []*store.Schema
	// Schema is where they are, apart from yours. Defaults to "retryproof".
	Schema string
	// Migrate makes what the database lacks of Tables. Defaults to false: one that lacks
	// something is refused.
	Migrate bool
	// SkipSchemaCheck opens a database that lacks something of Tables all the same, for Store.Tables and
	// Store.Migrate. Defaults to false.
	SkipSchemaCheck bool
	// MaxConns bounds the store's own connections, beside those of your pool. Defaults to 8.
	MaxConns int
	// Lanes is how many commits may be on their way at once. Defaults to 2.
	Lanes int
	// Pooled says that a transaction pooler (pgbouncer) stands in between: then
	// nothing is kept in a session, no statement is prepared by name, and every read
	// checks that it is not on a replica. Open finds out by itself, so that setting
	// it is needed for New only. Defaults to false.
	Pooled bool
	// LockTimeout bounds the wait for another transaction's lock; then nothing was written and the
	// error is CodeConflict. Defaults to 10 s.
	LockTimeout time.Duration
	// MaxGroup is how many callers that wait at the same time share one commit at most. Defaults
	// to 64.
	MaxGroup int
	// Clock says when the program began. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes the id of a new database. Defaults to entropy.System().
	Rand entropy.Source
}

func (c Config) withDefaults() Config {
	if len(c.Tables) > 0 {
		c.Tables = append(slices.Clone(c.Tables), store.Identities)
	}
	c.Rand = cmp.Or(c.Rand, entropy.System())
	c.Schema = cmp.Or(c.Schema, "retryproof")
	c.MaxConns = cmp.Or(c.MaxConns, 8)
	c.LockTimeout = cmp.Or(c.LockTimeout, 10*time.Second)
	c.Lanes = cmp.Or(c.Lanes, 2)
	c.MaxGroup = cmp.Or(c.MaxGroup, 64)
	c.Clock = cmp.Or(c.Clock, clock.System())
	return c
}

var schemaName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,40}$`)

// validate returns everything that is wrong with the configuration at once.
func (c Config) validate() error {
	d := c.withDefaults()
	var errs []error
	if !schemaName.MatchString(d.Schema) {
		errs = append(errs, fmt.Errorf("postgres: Schema %q must have lower-case letters, digits and _, at most 41", d.Schema))
	}
	if d.MaxConns <= d.Lanes || d.Lanes < 0 {
		errs = append(errs, fmt.Errorf("postgres: 0 ≤ Lanes < MaxConns fails: %d, %d: what waits for a lock alone needs a connection, too", d.Lanes, d.MaxConns))
	}
	if c.LockTimeout < 0 || c.LockTimeout > 0 && c.LockTimeout < time.Millisecond {
		errs = append(errs, fmt.Errorf("postgres: LockTimeout is %v, must be 0 or at least 1 ms", c.LockTimeout))
	}
	return errors.Join(errs...)
}
