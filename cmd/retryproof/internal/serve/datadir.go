package serve

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// integrityTimeout limits the scan for damaged pages, so that a large database still starts quickly.
const integrityTimeout = 3 * time.Second

// checkDatabaseFile rejects an SQLite database that is missing, empty or damaged although the data
// directory has been used. A new database would get a new installation ID, and with it new provider
// keys, so every retry would be charged again. The check does not write to the database.
func checkDatabaseFile(ctx context.Context, data, store string) error {
	path := filepath.Join(data, "ledger.db")
	if store != "" {
		other, ok := strings.CutPrefix(store, "sqlite:")
		if path = strings.TrimPrefix(other, "//"); !ok || !exists(path) {
			return nil
		}
	}

	// These are created only after the database has been initialized.
	inData := func(name string) bool { return exists(filepath.Join(data, name)) }
	if !slices.ContainsFunc([]string{"queue", "psp.db", "push.db", startedMarker}, inData) {
		return nil
	}

	if err := inspectDatabaseFile(ctx, path); err != nil {
		return fmt.Errorf("cannot use %s beside the existing data in %s: %w; "+
			"restore it from a backup, or start a new installation with an empty --data directory", path, data, err)
	}
	return nil
}

// startedMarker is a file in the data directory that records that an SQLite database was opened.
// With an external queue and real providers, nothing else there would show it.
const startedMarker = "initialized"

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func inspectDatabaseFile(ctx context.Context, path string) error {
	switch info, err := os.Stat(path); {
	case errors.Is(err, os.ErrNotExist):
		return errors.New("the file is missing")
	case err != nil:
		return err
	case info.Size() == 0:
		return errors.New("the file is empty")
	}

	dsn := "file:" + (&url.URL{Path: path}).EscapedPath() + "?mode=ro&_pragma=busy_timeout(5000)"
	db, err := sql.Open("sqlite", dsn)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	var result string
	const installation = "SELECT value FROM retryproof_identities WHERE name = 'installation'"
	if err := db.QueryRowContext(ctx, installation).Scan(&result); err != nil {
		return fmt.Errorf("read the installation ID: %w", err)
	}

	ctx, cancel := context.WithTimeout(ctx, integrityTimeout)
	defer cancel()

	switch err := db.QueryRowContext(ctx, "PRAGMA quick_check(1)").Scan(&result); {
	case err == nil && result != "ok":
		return errors.New("the file is damaged: " + result)
	case err != nil && ctx.Err() == nil:
		return fmt.Errorf("the file is damaged: %w", err)
	}
	return nil
}
