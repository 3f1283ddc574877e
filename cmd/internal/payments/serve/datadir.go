package serve

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// integrityTimeout limits the startup scan for damaged SQLite pages, so that serve starts quickly
// even with a large database.
const integrityTimeout = 3 * time.Second

// checkDatabaseFile rejects an SQLite database that is missing, empty or damaged although the data
// directory has been used before. A new database would get a new installation ID, from which the
// idempotency keys sent to the card processor are derived, so every retry would be charged again.
// The check does not write to the database.
func checkDatabaseFile(ctx context.Context, data, store string) error {
	path, ok := databasePath(data, store)
	if !ok {
		return nil
	}

	// A --store that names a new file, other than the one last used, starts a new database on purpose.
	if store != "" && !exists(path) && lastDatabase(data) != path {
		return nil
	}

	// The files below are created only after the database has been initialized. If none of them exists,
	// the data directory is new, and there is nothing to check.
	inData := func(name string) bool { return exists(filepath.Join(data, name)) }
	if !slices.ContainsFunc([]string{"queue", "psp.db", "push.db", startedMarker}, inData) {
		return nil
	}

	if err := inspectDatabaseFile(ctx, path); err != nil {
		return fmt.Errorf("cannot use database %s with the existing data directory %s: %w; "+
			"restore the database from a backup without the old -wal and -shm files, "+
			"or start a new installation with an empty --data directory", path, data, err)
	}
	return nil
}

// databasePath returns the absolute path of the SQLite database, or false for another kind of store.
func databasePath(data, store string) (string, bool) {
	path, ok := strings.CutPrefix(cmp.Or(store, "sqlite:"+filepath.Join(data, "ledger.db")), "sqlite:")
	if !ok || path == ":memory:" {
		return "", false
	}

	path, err := filepath.Abs(strings.TrimPrefix(path, "//"))
	return path, err == nil
}

// startedMarker names a file in the data directory that holds the path of the SQLite database last
// opened. It lets serve detect that the database has been lost, even if the directory has no
// embedded queue or emulator files to show that it was used before.
const startedMarker = "initialized"

func lastDatabase(data string) string {
	path, _ := os.ReadFile(filepath.Join(data, startedMarker))
	return string(path)
}

// markStarted writes the SQLite database's path to a marker file in the data directory, so that a
// later start can detect that the database was lost. It does nothing for other kinds of database.
func markStarted(data, store string) error {
	path, ok := databasePath(data, store)
	if !ok || lastDatabase(data) == path {
		return nil
	}
	return os.WriteFile(filepath.Join(data, startedMarker), []byte(path), 0o600)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// inspectDatabaseFile returns an error if the SQLite database at path is missing, empty or damaged,
// or has no installation ID. It only reads. An integrity scan that runs out of time counts as passed.
func inspectDatabaseFile(ctx context.Context, path string) error {
	switch info, err := os.Stat(path); {
	case errors.Is(err, os.ErrNotExist):
		return errors.New("the database file is missing")
	case err != nil:
		return err
	case info.Size() == 0:
		return errors.New("the database file is empty")
	}

	if err := inspectLog(path + "-wal"); err != nil {
		return err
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
		return fmt.Errorf("cannot read the database's unique ID from the table retryproof_identities: %w", err)
	}

	ctx, cancel := context.WithTimeout(ctx, integrityTimeout)
	defer cancel()

	switch err := db.QueryRowContext(ctx, "PRAGMA quick_check(1)").Scan(&result); {
	case err == nil && result != "ok":
		return errors.New("the database file is damaged: " + result)
	case err != nil && ctx.Err() == nil:
		return fmt.Errorf("the database file is damaged: %w", err)
	}
	return nil
}

// inspectLog rejects a write-ahead log whose header is damaged. SQLite would ignore the whole log, and
// with it every commit since the last checkpoint. See https://www.sqlite.org/fileformat.html#walformat.
func inspectLog(path string) error {
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()

	// SQLite syncs the header before it writes the first frame. A log that is no longer than the header
	// has no frames, and so no commits to lose, even if its header is incomplete.
	const headerBytes = 32
	head, err := io.ReadAll(io.LimitReader(file, headerBytes+1))
	if err != nil || len(head) <= headerBytes {
		return err
	}

	// The magic number's last bit selects the byte order of the checksum.
	var order binary.ByteOrder = binary.LittleEndian
	if head[3]&1 == 1 {
		order = binary.BigEndian
	}

	// The header starts with the magic number, and ends with the checksum of its first 24 bytes.
	var s0, s1 uint32
	for i := 0; i < 24; i += 8 {
		s0 += order.Uint32(head[i:]) + s1
		s1 += order.Uint32(head[i+4:]) + s0
	}

	stored := binary.BigEndian.Uint32
	if stored(head)&^1 != 0x377f0682 || stored(head[24:]) != s0 || stored(head[28:]) != s1 {
		return errors.New("the database's -wal file is damaged (the SQLite write-ahead log has an invalid header)")
	}
	return nil
}
