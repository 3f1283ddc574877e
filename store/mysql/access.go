package mysql

import (
	"context"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// privilegeProbes has a statement for each privilege, with places for a table and one of its columns.
var privilegeProbes = []string{
	"SELECT %[2]s FROM %[1]s",
	"INSERT INTO %[1]s (%[2]s) VALUES (?)",
	"UPDATE %[1]s SET %[2]s = ?",
	"DELETE FROM %[1]s",
}

// checkGrants returns an error that lists the privileges that the user lacks on the store's tables. It
// runs when the store is opened. Some tables are first written after an external call, which is too
// late to discover a missing privilege.
//
// The catalog omits privileges that come from roles. So checkGrants prepares one statement for each
// table and privilege, and notes which ones the server denies. It never runs them.
func (d *database) checkGrants(ctx context.Context) error {
	if d.settings.vitess { // vtgate has no grants
		return nil
	}

	ctx, cancel := d.bound(ctx, 2*d.config.Timeout)
	defer cancel()

	var missing []string
	for _, t := range d.config.Tables {
		table, column := d.dialect.Name(t), "`"+t.Columns[0].Name+"`"
		for _, probe := range privilegeProbes {
			if d.denies(ctx, fmt.Sprintf(probe, table, column)) {
				privilege, _, _ := strings.Cut(probe, " ")
				missing = append(missing, "GRANT "+privilege+" ON "+table)
			}
		}
	}

	if len(missing) > 0 {
		const message = "mysql: the user lacks privileges on the store's tables"
		return sqltable.Misconfigured(message, strings.Join(missing, "; "), nil)
	}
	return nil
}

// denies reports whether the user lacks a privilege that query needs. It finds out by preparing
// query. Other failures do not count, because a server or proxy may have prepared statements turned
// off.
func (d *database) denies(ctx context.Context, query string) bool {
	statement, err := d.handle.PrepareContext(ctx, query)
	if err != nil {
		// The errors of missing table and column privileges are those with this hint.
		return setupHints[number(err)] == grantHint
	}
	defer func() { _ = statement.Close() }()
	return false
}
