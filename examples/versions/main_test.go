package main

import (
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/store/sqlite"
)

func Example() {
	main()
	// Output:
	// applied light
	// stale light
	// duplicate light
}

func TestSave_OrdersTheWritesOfEachDevice(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	db, err := sqlite.Open(ctx, sqlite.Config{Path: ":memory:", Tables: sequence.Tables(), Migrate: true})
	check(err)
	defer func() { check(db.Close()) }()
	_, err = db.Pool().ExecContext(ctx, `CREATE TABLE themes (owner TEXT PRIMARY KEY, theme TEXT NOT NULL CHECK (theme <> 'bad'))`)
	check(err)

	for _, step := range []struct {
		device  string
		version int64
		theme   string

		status       sequence.Status // empty if the write fails
		mark, stored string
	}{
		{"phone", 2, "light", sequence.Applied, "light", "light"},
		{"phone", 9, "bad", "", "", "light"}, // its mark rolls back too
		{"phone", 3, "dark", sequence.Applied, "dark", "dark"},
		{"phone", 3, "sepia", sequence.Mismatch, "dark", "dark"},
		{"laptop", 1, "blue", sequence.Applied, "blue", "blue"},
		{"phone", 2, "light", sequence.Stale, "dark", "blue"}, // the phone's last write, not the current theme
		{"phone", 3, "dark", sequence.Duplicate, "dark", "blue"},
	} {
		result, err := save(ctx, db, sequence.Write{
			CounterID: sequence.CounterID{Stream: "settings", Caller: "ann", Device: step.device},
			Subject:   "theme",
			Version:   step.version,
			Action:    fmt.Sprint(step.version),
			Value:     []byte(step.theme),
		})
		if err != nil {
			result = sequence.Result{}
		}

		var stored string
		check(db.Pool().QueryRowContext(ctx, `SELECT theme FROM themes`).Scan(&stored))
		if result.Status != step.status || string(result.Mark.Value) != step.mark || stored != step.stored {
			t.Errorf("%+v: got %q with %q, %v, and the stored theme %q", step, result.Status, result.Mark.Value, err, stored)
		}
	}
}
