package mysql

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// settings holds the default session variables of the application's connections, read when the
// store is opened.
type settings struct {
	variables         map[string]string
	isolation         store.Isolation
	isolationVariable string
	maxPacket         int
	schema            string // name of the connections' default database
}

var isolationNames = []string{
	store.ReadCommitted:  "READ-COMMITTED",
	store.RepeatableRead: "REPEATABLE-READ",
	store.Serializable:   "SERIALIZABLE",
}

// requirement lists the values of one MySQL server variable that the store accepts as safe, the
// recommended one first.
type requirement struct {
	name     string
	safe     []string
	risk     string
	binlog   bool // the variable is checked only if MySQL's binary log is enabled
	waivable bool // an unsafe value is accepted if Config.AllowUnsafe names the variable
}

var requirements = []requirement{
	{
		name:     "innodb_flush_log_at_trx_commit",
		safe:     []string{"1", "3"},
		risk:     "a crash can lose acknowledged commits",
		waivable: true,
	},
	{
		name:     "sync_binlog",
		safe:     []string{"1"},
		risk:     "a power failure can lose acknowledged commits",
		binlog:   true,
		waivable: true,
	},
	{
		name:   "binlog_format",
		safe:   []string{"ROW", "MIXED"},
		risk:   "the server rejects writes in READ COMMITTED transactions",
		binlog: true,
	},
	{name: "autocommit", safe: []string{"ON"}, risk: "pooled connections keep a transaction open and read stale data"},
	{name: "unique_checks", safe: []string{"ON"}, risk: "duplicate keys may go undetected"},
	{name: "wsrep_on", safe: []string{"OFF"},
		risk: "duplicate requests can run on different Galera nodes, which do not share row locks"},
	{
		name: "group_replication_single_primary_mode",
		safe: []string{"ON"},
		risk: "duplicate requests can run on different primaries, which do not share row locks",
	},
}

const noSelectLimit = "18446744073709551615"

func (d *database) loadSettings(ctx context.Context) error {
	// LIMIT overrides sql_select_limit, which would silently truncate every other query.
	schema, err := d.catalog(ctx, "SELECT DATABASE(), @@sql_select_limit LIMIT 1")
	if err != nil {
		return err
	}
	if limit := schema[0][1]; limit != noSelectLimit {
		return unsafeSetup("sql_select_limit is "+limit+", so queries can miss rows", "set sql_select_limit to DEFAULT")
	}
	if schema[0][0] == "" {
		return store.Invalid("mysql: no database is selected; add its name to the URL or DSN")
	}
	variables, err := d.catalog(ctx, "SHOW SESSION VARIABLES")
	if err != nil {
		return err
	}

	s := settings{variables: map[string]string{}, schema: schema[0][0]}
	for _, row := range variables {
		s.variables[row[0]] = row[1]
	}

	s.isolationVariable = "transaction_isolation"
	if s.variables[s.isolationVariable] == "" {
		s.isolationVariable = "tx_isolation" // MariaDB before 11.1
	}
	s.isolation = store.Isolation(slices.Index(isolationNames, s.variables[s.isolationVariable]))
	if s.maxPacket, err = strconv.Atoi(s.variables["max_allowed_packet"]); err != nil {
		return unsafeSetup("the server did not report max_allowed_packet", "check that the server is MySQL or MariaDB")
	}

	d.settings = s
	return s.check(d.config.AllowUnsafe)
}

// check returns an error for every server setting that is unsafe, except those that may be waived
// and are named in allowed.
func (s settings) check(allowed []string) error {
	if s.variables["read_only"] != "OFF" || s.variables["innodb_read_only"] == "ON" {
		return errReadOnly
	}

	isolation := requirement{
		name: s.isolationVariable,
		safe: isolationNames[store.ReadCommitted:],
		risk: "other transactions can read stored responses and outbox events before they are committed",
	}

	var errs []error
	for _, r := range append([]requirement{isolation}, requirements...) {
		value, exists := s.variables[r.name]
		applies := exists && (!r.binlog || s.variables["log_bin"] == "ON")
		if !applies || slices.Contains(r.safe, value) || r.waivable && slices.Contains(allowed, r.name) {
			continue
		}

		hint := "set this server variable to " + r.safe[0]
		if r.waivable {
			hint += ", or " + waiverHint
		}
		errs = append(errs, unsafeSetup(fmt.Sprintf("%s is %s, so %s", r.name, value, r.risk), hint))
	}
	return errors.Join(errs...)
}

const waiverHint = "accept the risk by listing the variable or table in Config.AllowUnsafe or the URL's " +
	"allowUnsafe parameter"

func unsafeSetup(problem, hint string) error {
	return &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodePermanent,
		Message: "mysql: " + problem,
		Hint:    hint,
	}
}
