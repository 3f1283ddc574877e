package sqltable

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// known lists the features in the order in which errors name them.
var known = []store.Feature{
	store.FeatureKeys, store.FeatureOperations, store.FeatureOutbox, store.FeatureInbox, store.FeatureSchedules,
}

// featureOf returns the feature that t belongs to, or "" if t is always required.
func featureOf(t *store.Schema) store.Feature {
	if !slices.Contains(retryproof.Tables(), t) {
		return ""
	}

	switch family, _, _ := strings.Cut(t.Name, "_"); family {
	case "operations":
		return store.FeatureKeys
	case "operation", "conflicts":
		return store.FeatureOperations
	case "outbox", "queue":
		return store.FeatureOutbox
	case "inbox":
		return store.FeatureInbox
	case "schedule", "schedules":
		return store.FeatureSchedules
	}
	return ""
}

// CheckFeatures returns an error for the first unknown feature.
func CheckFeatures(features []store.Feature) error {
	for _, f := range features {
		if !slices.Contains(known, f) {
			return store.Invalid(fmt.Sprintf("store: unknown feature %q; choose from %v", f, known))
		}
	}
	return nil
}

// Select returns the tables that a store needs: the library's tables for the given features, those
// that are always required, and extra. A nil list selects all features.
func Select(features []store.Feature, extra []*store.Schema) []*store.Schema {
	// Operations store their records in the table of idempotency keys, so they need that feature too.
	if slices.Contains(features, store.FeatureOperations) {
		features = append(slices.Clone(features), store.FeatureKeys)
	}
	return slices.DeleteFunc(WithLibraryTables(extra), func(t *store.Schema) bool {
		f := featureOf(t)
		// Omit a table that belongs to a feature that was not selected, unless extra lists it.
		return features != nil && f != "" && !slices.Contains(features, f) && !slices.Contains(extra, t)
	})
}

// featuresWith returns the features for all of whose tables has returns true.
func featuresWith(has func(*store.Schema) bool) []store.Feature {
	features := slices.Clone(known)
	for _, t := range retryproof.Tables() {
		if !has(t) {
			lacking := featureOf(t)
			features = slices.DeleteFunc(features, func(f store.Feature) bool { return f == lacking })
		}
	}
	return features
}

// spell returns features as the line of a driver's Config, and as the flag of "retryproof migrate
// generate". It omits store.FeatureKeys if store.FeatureOperations includes it.
func spell(features []store.Feature) (line, flag string) {
	var constants, names []string
	for _, f := range known {
		implied := f == store.FeatureKeys && slices.Contains(features, store.FeatureOperations)
		if slices.Contains(features, f) && !implied {
			name := string(f)
			names = append(names, name)
			constants = append(constants, "store.Feature"+strings.ToUpper(name[:1])+name[1:])
		}
	}
	return "Features: []store.Feature{" + strings.Join(constants, ", ") + "}", "--features " + strings.Join(names, ",")
}

// RequireFeatures returns an error unless selected, a result of [Select], has all the tables of the
// needed features. Its hint is the complete list, with the features that are already selected.
func RequireFeatures(selected []*store.Schema, needed []store.Feature) error {
	present := featuresWith(func(t *store.Schema) bool { return slices.Contains(selected, t) })
	for _, feature := range needed {
		if !slices.Contains(present, feature) {
			line, _ := spell(slices.Concat(present, needed))
			message := fmt.Sprintf("store: Config.Features lacks %q", feature)
			return Misconfigured(message, "set `"+line+"` in the driver's Config, and migrate", nil)
		}
	}
	return nil
}

// RequireTables returns an error unless selected, a result of [Select], has all the needed tables.
// expression is the Go code that returns them.
func RequireTables(selected []*store.Schema, expression string, needed []*store.Schema) error {
	for _, t := range needed {
		if !slices.ContainsFunc(selected, func(other *store.Schema) bool { return other.Name == t.Name }) {
			message := fmt.Sprintf("store: Config.Tables lacks %q", t.Name)
			return Misconfigured(message, "add `Tables: "+expression+"` to the driver's Config, and migrate", nil)
		}
	}
	return nil
}

// selectedIn returns the features whose tables are among the steps, applied or not.
func selectedIn(steps []store.MigrationStep) []store.Feature {
	return featuresWith(func(t *store.Schema) bool {
		return slices.ContainsFunc(steps, func(step store.MigrationStep) bool { return step.Object == "table "+t.Name })
	})
}

// featuresFlag returns the flag that limits "retryproof migrate" to the features of the steps, after a
// space. It returns "" if the steps have all features, or none.
func featuresFlag(steps []store.MigrationStep) string {
	selected := selectedIn(steps)
	if len(selected) == 0 || len(selected) == len(known) {
		return ""
	}
	_, flag := spell(selected)
	return " " + flag
}

// FeaturesHint returns advice to append to the hint of [Missing] if the database was migrated for
// fewer features than the store has selected, and otherwise "". Either side may be the wrong one, so
// it names the fix for each.
func FeaturesHint(steps []store.MigrationStep) string {
	applied := map[string]bool{}
	for _, step := range steps {
		applied[step.Object] = step.Applied
	}
	migrated := featuresWith(func(t *store.Schema) bool { return applied["table "+t.Name] })
	selected := selectedIn(steps)
	if len(migrated) == 0 || len(migrated) == len(selected) {
		return ""
	}

	line, _ := spell(migrated)
	_, flag := spell(selected)
	return "; if you generate migrations, pass `" + flag + "`; to use only the existing tables, set `" + line + "`"
}

// NoTableHint is the hint for a statement that fails because its table does not exist.
const NoTableHint = "migrate; the table must be in the driver's Config.Features or Config.Tables"

// Exists reports whether a table is in the database's catalog.
type Exists func(context.Context, *store.Schema) (bool, error)

// CheckFormat is like store.CheckFormat, but also accepts a database that has no tables yet.
func CheckFormat(ctx context.Context, db store.DB, exists Exists) error {
	if found, err := exists(ctx, store.Identities); err != nil || !found {
		return err
	}
	return store.CheckFormat(ctx, db)
}

// Partial returns a view of db in which any of the library's tables reads as empty if it is neither
// in selected nor in the database. Pruning and statistics visit every table, and this lets them
// work when only some tables were created. Writing to such a table still fails.
//
// The catalog is checked on each such read. Assuming that the table is absent would hide the rows
// of a feature that is migrated and used but not selected.
func Partial(db store.DB, selected []*store.Schema, exists Exists) store.DB {
	optional := slices.DeleteFunc(WithLibraryTables(nil), func(t *store.Schema) bool {
		return slices.Contains(selected, t)
	})
	if len(optional) == 0 {
		return db
	}
	return &partial{db, optional, exists}
}

type partial struct {
	store.DB
	optional []*store.Schema
	exists   Exists
}

// has reports whether the database has the table t. It queries the catalog only for the optional
// tables, which belong to features that were not selected.
func (p *partial) has(ctx context.Context, t *store.Schema) (bool, error) {
	if !slices.Contains(p.optional, t) {
		return true, nil
	}
	return p.exists(ctx, t)
}

func (p *partial) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if ok, err := p.has(ctx, l.Table); !ok {
		return nil, err
	}
	return p.DB.List(ctx, l)
}

// Read implements store.DB. A key of a table that the database lacks reads as absent.
func (p *partial) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	var present []store.Key
	var positions []int
	for i, key := range keys {
		ok, err := p.has(ctx, key.Table)
		if err != nil {
			return nil, err
		}
		if ok {
			present, positions = append(present, key), append(positions, i)
		}
	}

	found, err := p.DB.Read(ctx, present...)
	rows := make([]store.Row, len(keys))
	for i, row := range found {
		rows[positions[i]] = row
	}
	return rows, err
}
