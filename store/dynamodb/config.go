package dynamodb

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/awsurl"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// Config says which DynamoDB table to open and how to behave in it. The zero value works.
type Config struct {
	// URL is dynamodb://REGION/TABLE, for [Open]. ?endpoint=URL leads to another server than AWS's,
	// and ?partitions=N sets Partitions. Credentials are no part of it: they come from where the AWS SDK
	// looks for them. Defaults to the SDK's Region, and Table.
	URL string
	// Table is the DynamoDB table that holds everything. Defaults to "retryproof".
	Table string
	// Tables are those that the program uses, such as payments.Tables(). Defaults to none.
	Tables []*store.Schema
	// Migrate makes the DynamoDB table when it is missing, billed by request, and indexes that are.
	// Defaults to false: a database that lacks something is refused.
	Migrate bool
	// SkipSchemaCheck opens a database that lacks something all the same, for Store.Tables and Store.Migrate.
	// Defaults to false.
	SkipSchemaCheck bool
	// Partitions is over how many partition keys each table, index and sum is spread: DynamoDB takes
	// about 500 transactional writes a second in each, and each List asks all of them. A database keeps
	// the number that it was made with, whatever is said later. Defaults to 4.
	Partitions int
	// MaxGroup is how many callers that wait at the same time share a transaction at most: those who
	// change one row, such as the balance of a merchant, then do not meet in DynamoDB. What does not fit into
	// one transaction goes alone. Defaults to 8.
	MaxGroup int
	// Lanes is how many transactions may be on their way at once. Defaults to 16.
	Lanes int
	// ConflictTimeout bounds how long an operation is tried again that meets others' transactions, or is
	// throttled; then nothing was written and the error is CodeConflict. Defaults to 5 s.
	ConflictTimeout time.Duration
	// Timeout bounds a whole transaction, tries without an answer included. It must end long before
	// DynamoDB forgets a ClientRequestToken, after 10 minutes. Defaults to 20 s.
	Timeout time.Duration
	// Clock is for waits, and says when the program began. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes tokens, jitter and the id of a new database. Defaults to entropy.System().
	Rand entropy.Source
}

func (c Config) withDefaults() Config {
	c.Tables = append(slices.Clone(c.Tables), store.Identities)
	c.Table = cmp.Or(c.Table, "retryproof")
	c.Partitions = cmp.Or(c.Partitions, 4)
	c.MaxGroup = cmp.Or(c.MaxGroup, 8)
	c.Lanes = cmp.Or(c.Lanes, 16)
	c.ConflictTimeout = cmp.Or(c.ConflictTimeout, 5*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 20*time.Second)
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or(c.Rand, entropy.System())
	return c
}

// tableName is AWS's rule.
var tableName = regexp.MustCompile(`^[a-zA-Z0-9_.-]{3,255}$`)

// validate returns everything that is wrong with the configuration at once.
func (c Config) validate() error {
	d := c.withDefaults()
	var errs []error
	if !tableName.MatchString(d.Table) {
		errs = append(errs, fmt.Errorf("dynamodb: Table %q must have 3 to 255 letters, digits, _, - and dots", d.Table))
	}
	if d.Partitions < 1 || d.Partitions > maxPartitions {
		errs = append(errs, fmt.Errorf("dynamodb: 1 ≤ Partitions ≤ %d fails: %d", maxPartitions, d.Partitions))
	}
	if d.MaxGroup < 1 || d.Lanes < 1 {
		errs = append(errs, fmt.Errorf("dynamodb: MaxGroup %d and Lanes %d must be positive", d.MaxGroup, d.Lanes))
	}
	if d.ConflictTimeout < 0 || d.Timeout <= d.ConflictTimeout || d.Timeout > tokenKnown/2 {
		errs = append(errs, fmt.Errorf("dynamodb: 0 ≤ ConflictTimeout < Timeout ≤ %v fails: %v, %v", tokenKnown/2, d.ConflictTimeout, d.Timeout))
	}
	for _, t := range d.Tables {
		for _, column := range t.Columns {
			if slices.Contains([]string{partitionKey, sortKey, rowKey}, column.Name) {
				errs = append(errs, fmt.Errorf("dynamodb: the column %s.%s has a name that is taken", t.Name, column.Name))
			}
		}
	}
	return errors.Join(errs...)
}

// at is the configuration with what URL says, and where that is.
func (c Config) at() (Config, awsurl.Address, error) {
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
			return c, to, store.Invalid("partitions in the URL is no number")
		}
	}
	return c, to, nil
}
