package sqltable

import (
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/store"
)

// MySQL generates the schema for MySQL and MariaDB. All strings are binary, because text collations
// ignore case or trailing spaces and depend on the connection's character set.
type MySQL struct {
	Prefix string

	// Global is set on a sharded Vitess keyspace. It is the unsharded keyspace for the other tables.
	Global string
}

// Seal is the table with which the MySQL driver notices that a dump is being loaded. It is unlike the
// others in two ways: its name sorts first, and its last column is a FLOAT.
var Seal = store.NewTable("dump_seal", func(row *[3]int64, c *store.Columns) {
	store.Int(c, "id", &row[0])
	c.Key()
	store.Int(c, "lineage", &row[1])
	store.Int(c, "probe", &row[2])
}).Schema

// WithSeal returns tables with [Seal] added, the table that reveals a loaded dump. It returns tables
// unchanged if they already include Seal, or for a sharded Vitess keyspace, which has no seal.
func (m MySQL) WithSeal(tables []*store.Schema) []*store.Schema {
	if m.Global != "" || slices.Contains(tables, Seal) {
		return tables
	}
	return append(slices.Clip(tables), Seal)
}

// ShardKey returns the position of the column that store.Columns.ShardKey declares, or -1.
func ShardKey(t *store.Schema) int { return slices.Index(Names(t.Columns), "shard_key") }

// IsGlobal reports whether t is in m.Global, the unsharded Vitess keyspace for the tables without a
// shard key. The exception is outbox_slots, which holds the leases of the outbox relay. Each shard has
// its own copy of that table, because the leases commit together with the shard's events.
func (m MySQL) IsGlobal(t *store.Schema) bool {
	return m.Global != "" && ShardKey(t) < 0 && t.Name != "outbox_slots"
}

// CatalogName returns the name of t as information_schema lists it. The name of [Seal] begins with "0_"
// so that it sorts first, and the load of a dump replaces it before any other table.
func (m MySQL) CatalogName(t *store.Schema) string {
	if t == Seal {
		return "0_" + m.Prefix + t.Name
	}
	return m.Prefix + t.Name
}

// Name returns the quoted name of t.
func (m MySQL) Name(t *store.Schema) string {
	if m.IsGlobal(t) {
		return m.Quote(m.Global) + "." + m.Quote(m.CatalogName(t))
	}
	return m.Quote(m.CatalogName(t))
}

// VSchema returns the Vitess routing configuration of the sharded keyspace, as JSON. A table with a
// shard key is sharded by it, and the tables of the global keyspace are left out. Any other table
// has separate rows on each shard. It is declared as a reference table, which resharding does not
// copy.
func (m MySQL) VSchema(tables []*store.Schema) string {
	var entries []string
	for _, t := range tables {
		rule := `{"column_vindexes": [{"column": "shard_key", "name": "xxhash"}]}`
		if ShardKey(t) < 0 {
			rule = `{"type": "reference"}`
		}
		if !m.IsGlobal(t) {
			entries = append(entries, fmt.Sprintf("\n  %q: %s", m.Prefix+t.Name, rule))
		}
	}
	return `{"sharded": true, "vindexes": {"xxhash": {"type": "xxhash"}}, "tables": {` + strings.Join(entries, ",") + "\n}}"
}

// IndexName returns the unquoted name of a secondary index.
func (MySQL) IndexName(t *store.Schema, index string) string { return t.Name + "_" + index }

// Quote returns a comma-separated list of quoted identifiers.
func (MySQL) Quote(names ...string) string { return "`" + strings.Join(names, "`, `") + "`" }

// Widths returns the maximum length in bytes of each indexed string column, and 0 for other columns.
// The strings of an index get equal shares of InnoDB's key size limit.
func (MySQL) Widths(t *store.Schema) []int {
	const maxKeyBytes, maxWidth, integerBytes = 3072, 2048, 8

	widths := make([]int, len(t.Columns))
	// The unnamed index is the primary key. A column in several indexes gets its smallest share.
	for _, index := range append([]store.Index{{}}, t.Indexes...) {
		order := t.Order(index.Name)
		total := len(order)
		texts := slices.DeleteFunc(order, func(i int) bool { return t.Columns[i].Kind == store.Integer })

		for _, i := range texts {
			share := min(maxWidth, (maxKeyBytes-integerBytes*(total-len(texts)))/len(texts))
			if widths[i] == 0 || share < widths[i] {
				widths[i] = share
			}
		}
	}
	return widths
}

// Type returns the MySQL type of column i of t.
func (m MySQL) Type(t *store.Schema, i int) string {
	// A dump rounds a FLOAT, which is how the driver notices that one was loaded.
	if t == Seal && t.Columns[i].Name == "probe" {
		return "float"
	}
	if t.Columns[i].Kind == store.Integer {
		return "bigint"
	}
	if width := m.Widths(t)[i]; width > 0 {
		return fmt.Sprintf("varbinary(%d)", width)
	}
	return "longblob"
}

// column returns the definition of column i of t for CREATE TABLE or ADD COLUMN. Only an indexed
// string gets a default, because the other strings are blobs, which cannot have a literal one.
func (m MySQL) column(t *store.Schema, i int) string {
	c := t.Columns[i]
	switch def := m.Quote(c.Name) + " " + m.Type(t, i); {
	case c.Name == t.Sequence:
		return def + " NOT NULL AUTO_INCREMENT"
	case i < t.Key || t.Sums:
		return def + " NOT NULL"
	case c.Kind == store.String && m.Widths(t)[i] > 0:
		return def + " NOT NULL DEFAULT ''"
	default:
		return def
	}
}

func (m MySQL) index(t *store.Schema, index string) string {
	return fmt.Sprintf("KEY `%s` (%s)", m.IndexName(t, index), m.Quote(Order(t, index)...))
}

// create returns the CREATE TABLE statement for t. It includes the indexes, because MySQL cannot
// make several schema statements atomic.
func (m MySQL) create(t *store.Schema) string {
	var defs []string
	for i := range t.Columns {
		defs = append(defs, m.column(t, i))
	}

	defs = append(defs, "PRIMARY KEY ("+m.Quote(Order(t, "")...)+")")
	if t.Sequence != "" { // AUTO_INCREMENT requires an index that starts with the column.
		defs = append(defs, "KEY ("+m.Quote(t.Sequence)+")")
	}
	for _, index := range t.Indexes {
		defs = append(defs, m.index(t, index.Name))
	}

	return fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n  %s\n) ENGINE = InnoDB ROW_FORMAT = DYNAMIC",
		m.Name(t), strings.Join(defs, ",\n  "))
}

// Steps returns the MySQL migration steps for tables, and marks as applied those that the existing
// schema, found, already has.
func (m MySQL) Steps(tables []*store.Schema, found Found) (steps []store.MigrationStep) {
	for _, t := range tables {
		columns := found.Columns[t.Name]
		steps = append(steps, store.MigrationStep{
			Object:  "table " + t.Name,
			Applied: columns != nil,
			SQL:     m.create(t),
			Undo:    "DROP TABLE IF EXISTS " + m.Name(t),
		})
		if columns == nil {
			continue
		}

		alter := "ALTER TABLE " + m.Name(t)
		for i, c := range t.Columns {
			if !slices.Contains(columns, c.Name) {
				steps = append(steps, store.MigrationStep{
					Object: "column " + t.Name + "." + c.Name,
					SQL:    alter + " ADD COLUMN " + m.column(t, i),
					Undo:   alter + " DROP COLUMN " + m.Quote(c.Name),
				})
			}
		}

		for _, index := range t.Indexes {
			name := m.IndexName(t, index.Name)
			steps = append(steps, store.MigrationStep{
				Object:  "index " + name,
				Applied: slices.Contains(found.Indexes, name),
				SQL:     alter + " ADD " + m.index(t, index.Name),
				Undo:    alter + " DROP KEY " + m.Quote(name),
			})
		}
	}
	return steps
}
