package sqltable

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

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
	known := []store.Feature{store.FeatureKeys, store.FeatureOperations, store.FeatureOutbox, store.FeatureInbox, store.FeatureSchedules}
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

// RequireFeature returns an error unless selected, a result of [Select], has all the tables of feature.
func RequireFeature(selected []*store.Schema, feature store.Feature) error {
	for _, t := range retryproof.Tables() {
		if featureOf(t) == feature && !slices.Contains(selected, t) {
			message := fmt.Sprintf("store: opened without the feature %q", feature)
			return Misconfigured(message, "add it to the driver's Config.Features, and migrate", nil)
		}
	}
	return nil
}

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
