package dynamodb

import (
	"cmp"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/awsurl"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Config configures a store. The zero value is valid.
type Config struct {
	// URL is dynamodb://REGION/TABLE and is used by [Open]. The query parameter "endpoint" overrides
	// the AWS endpoint, and "partitions" sets Partitions. Credentials come from the SDK's default
	// chain. If URL is empty, Open uses the SDK's default Region and Config.Table.
	URL string

	// Table is the DynamoDB table that holds all data. Defaults to "retryproof".
	Table string

	// Tables lists additional store tables, such as those of a saga.Participant. The tables of package retryproof
	// are always included.
	Tables []*store.Schema

	// Migrate creates the DynamoDB table, with on-demand billing, enables its TTL and backfills missing
	// indexes when the store is opened. By default, opening fails if any of them is missing.
	Migrate bool

	// SkipSchemaCheck opens a database whose schema may be incomplete. Such a store may only be
	// used for [Store.Tables], [Store.Migrate] and [Store.Drop].
	SkipSchemaCheck bool

	// Partitions is the number of DynamoDB partition keys over which each store table, index and
	// counter is spread, from 1 to 32. Each supports about 500 transactional writes per second, and
	// List queries all of them. The value is fixed when the table is created. Defaults to 4.
	Partitions int

	// MaxGroup is the maximum number of concurrent updates that share one transaction (a group
	// commit). Grouping avoids conflicts on hot rows. If a group exceeds the transaction limits, its
	// updates are retried individually. Defaults to 8.
	MaxGroup int

	// ConflictTimeout limits retries after conflicts and throttling. The call then fails with
	// CodeConflict and nothing is written. Defaults to 5 seconds.
	ConflictTimeout time.Duration

	// Timeout limits a commit, including retries. The maximum is 5 minutes, which is half the
	// lifetime of a ClientRequestToken. Defaults to 20 seconds.
	Timeout time.Duration

	// Clock times the backoff between retries and supplies the starting value for row versions, which
	// are timestamps. Defaults to the system clock.
	Clock clock.Clock

	// Rand generates DynamoDB's ClientRequestTokens, retry jitter and the permanent ID of a new
	// database (its installation ID). It must be safe for concurrent use. Defaults to crypto/rand.
	Rand rand.Source
}

func (c Config) withDefaults() Config {
	c.Tables = sqltable.WithLibraryTables(c.Tables)
	c.Table = cmp.Or(c.Table, "retryproof")
	c.Partitions = cmp.Or(c.Partitions, 4)
	c.MaxGroup = cmp.Or(c.MaxGroup, 8)
	c.ConflictTimeout = cmp.Or(c.ConflictTimeout, 5*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 20*time.Second)
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or[rand.Source](c.Rand, entropy.System())
	return c
}

// tableName matches the table names that DynamoDB accepts.
var tableName = regexp.MustCompile(`^[a-zA-Z0-9_.-]{3,255}$`)

// validate reports all invalid fields.
func (c Config) validate() error {
	d := c.withDefaults()
	var p core.Problems
	p.Check(tableName.MatchString(d.Table),
		"dynamodb: Config.Table %q must be 3 to 255 letters, digits, '_', '-' or '.'", d.Table)
	p.Check(d.Partitions >= 1 && d.Partitions <= maxPartitions,
		"dynamodb: Config.Partitions must be from 1 to %d, got %d", maxPartitions, d.Partitions)
	p.Check(d.MaxGroup >= 1, "dynamodb: Config.MaxGroup must be positive, got %d", d.MaxGroup)
	p.Check(d.ConflictTimeout >= 0 && d.ConflictTimeout < d.Timeout && d.Timeout <= tokenLifetime/2,
		"dynamodb: need 0 <= ConflictTimeout (%v) < Timeout (%v) <= %v", d.ConflictTimeout, d.Timeout, tokenLifetime/2)

	for _, t := range d.Tables {
		for _, column := range t.Columns {
			p.Check(!slices.Contains([]string{partitionKey, sortKey, rowKey, ttlAttribute}, column.Name),
				"dynamodb: column name %s.%s is reserved for the driver's attributes; rename the column", t.Name, column.Name)
		}
	}
	return p.Err()
}

// parseURL returns c with the table and partition count from c.URL applied, and the URL's Region
// and endpoint.
func (c Config) parseURL() (Config, awsurl.Address, error) {
	if c.URL == "" {
		return c, awsurl.Address{}, nil
	}
	to, err := awsurl.Parse("dynamodb", c.URL, "partitions")
	if err != nil {
		return c, to, store.Invalid(err.Error())
	}
	c.Table = cmp.Or(to.Name, c.Table)
	if n := to.Options["partitions"]; n != "" {
		if c.Partitions, err = strconv.Atoi(n); err != nil {
			return c, to, store.Invalid("dynamodb: URL parameter partitions must be an integer")
		}
	}
	return c, to, nil
}
