package sqlite

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// Config says which database to open. Only Path is needed.
type Config struct {
	// Path is the database file; "sqlite:" or "file:" before it is dropped. Its
	// folder must exist. ":memory:" is a database of this process that ends with
	// Close. Required.
	Path string
	// Tables are those that the program uses, such as payments.Tables(). Defaults to none: nothing
	// is checked or made.
	Tables []*store.Schema
	// Prefix is put before their names in the file, so that they meet no table of yours. Defaults
	// to "retryproof_".
	Prefix string
	// Migrate makes what the database lacks of Tables. Defaults to false: one that lacks
	// something is refused.
	Migrate bool
	// SkipSchemaCheck opens a database that lacks something of Tables all the same, for Store.Tables and
	// Store.Migrate. Defaults to false.
	SkipSchemaCheck bool
	// BusyTimeout is how long to wait for another process's lock before
	// CodeConflict; negative does not wait. Defaults to 5 s.
	BusyTimeout time.Duration
	// Readers is how many connections read beside the writer. Defaults to 4.
	Readers int
	// Rand makes the id of a new database. Defaults to entropy.System().
	Rand entropy.Source
}

func (c Config) withDefaults() Config {
	if len(c.Tables) > 0 {
		c.Tables = append(slices.Clone(c.Tables), store.Identities)
	}
	c.Rand = cmp.Or(c.Rand, entropy.System())
	for _, scheme := range []string{"sqlite://", "sqlite:", "file:"} {
		c.Path = strings.TrimPrefix(c.Path, scheme)
	}
	c.BusyTimeout = max(cmp.Or(c.BusyTimeout, 5*time.Second), 0)
	c.Readers = cmp.Or(c.Readers, 4)
	c.Prefix = cmp.Or(c.Prefix, "retryproof_")
	return c
}

// validate returns everything that is wrong with the configuration at once.
func (c Config) validate() error {
	var errs []error
	if d := c.withDefaults(); d.Path == "" || strings.ContainsAny(d.Path, "?#") {
		errs = append(errs, errors.New("sqlite: Path is empty or has a '?' or '#'"))
	}
	if c.Readers < 0 {
		errs = append(errs, fmt.Errorf("sqlite: Readers is %d, must not be negative", c.Readers))
	}
	return errors.Join(errs...)
}

func (c Config) inMemory() bool { return c.Path == ":memory:" }

// DSN is the data source name of the same database for sql.Open("sqlite", …), with
// the same settings: write-ahead log, a full sync on commit, and transactions that
// take the write lock when they begin, so that they cannot fail on it later. Use it
// for transactions of your own and [Store.Within].
func (c Config) DSN() string { return c.withDefaults().dsn("_txlock=immediate") }

func (c Config) dsn(option string) string {
	const pragmas = "_pragma=foreign_keys(1)&_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)"
	path := (&url.URL{Path: c.Path}).EscapedPath()
	return fmt.Sprintf("file:%s?%s&_pragma=busy_timeout(%d)&%s", path, option, c.BusyTimeout.Milliseconds(), pragmas)
}
