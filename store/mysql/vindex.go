package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// vindex is the primary vindex of a table. It is zero if the table has none, like a reference table.
type vindex struct {
	column   string
	function string // the type and its parameters; the name does not affect where a row goes
}

// primaryVindex returns the column and function by which Vitess assigns a table's rows to shards.
// The primary vindex is the first one listed. The result is zero if the table has none.
func (d *database) primaryVindex(ctx context.Context, quotedTable string) (vindex, error) {
	rows, err := d.query(ctx, "", "SHOW VSCHEMA VINDEXES ON "+quotedTable)
	if err != nil || len(rows) == 0 {
		return vindex{}, err
	}

	column, kind, parameters := rows[0][0], rows[0][2], rows[0][3]
	return vindex{column: column, function: strings.TrimSpace(kind + " " + parameters)}, nil
}

// checkVSchema returns an error unless vtgate routes the store's tables by their shard keys, and puts
// a key on the same shard in every table.
func (d *database) checkVSchema(ctx context.Context) error {
	var problems []error
	var function string
	for _, schema := range d.config.Tables {
		if d.dialect.IsGlobal(schema) {
			continue
		}
		t := d.table(schema)
		found, err := d.primaryVindex(ctx, t.name)
		if err != nil && number(err) != erNoSuchTable {
			return err
		}

		// A table without a shard key must have no vindex. The others must all use the function of
		// the first.
		var want vindex
		if t.shardKey >= 0 {
			function = cmp.Or(function, found.function)
			want = vindex{column: "shard_key", function: function}
		}
		if err != nil || found != want {
			problems = append(problems, unsafeSetup("table "+t.name+" is not in the VSchema, or has the wrong primary vindex",
				`apply the VSchema that "retryproof migrate generate" prints, with one vindex for all of its tables`))
		}
	}

	if problems != nil || function == "" {
		return errors.Join(problems...)
	}
	return d.checkApplicationVindexes(ctx, function)
}

// checkApplicationVindexes returns an error for each of the application's tables that Vitess shards
// by another function than the store's. A tenant's rows could then be on two shards, so its
// transaction would fail, possibly after the customer has been charged.
func (d *database) checkApplicationVindexes(ctx context.Context, function string) error {
	tables, err := d.query(ctx, "", "SHOW VSCHEMA TABLES")
	if err != nil {
		return err
	}

	var problems []error
	for _, row := range tables {
		name := row[0]
		if d.declared(name) != nil || slices.Contains(d.config.AllowUnsafe, name) {
			continue
		}
		found, err := d.primaryVindex(ctx, "`"+strings.ReplaceAll(name, "`", "``")+"`")
		if err != nil && number(err) != erNoSuchTable { // vtgate also lists tables that it has discovered
			return err
		}

		if found.function != "" && found.function != function {
			problem := fmt.Sprintf("table %s has the primary vindex %s and the store's tables have %s, "+
				"so a tenant's rows can be on different shards", name, found.function, function)
			problems = append(problems, unsafeSetup(problem, "use your tables' vindex for the store's tables too, or "+waiverHint))
		}
	}
	return errors.Join(problems...)
}
