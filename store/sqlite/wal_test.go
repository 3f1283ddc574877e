package sqlite_test

import (
	"context"
	"database/sql"
	"os"
	"testing"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

// SQLite cannot reuse the WAL while a reader needs its old pages, so the file grows meanwhile.
func TestOpen_WALShrinksAfterALongRead(t *testing.T) {
	t.Parallel()
	const grown = 20 << 20
	config := sqlite.Config{Path: mode{}.newPath(t)}
	s := mode{}.open(t, config)
	write := func(statement string, args ...any) {
		must(t, s.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, statement, args...)
			return err
		}))
	}
	walSize := func() int64 {
		info, err := os.Stat(config.Path + "-wal")
		must(t, err)
		return info.Size()
	}
	write("CREATE TABLE files (data BLOB)")

	reader, err := openHandle(t, config.Path).BeginTx(t.Context(), nil)
	must(t, err)
	var rows int
	must(t, reader.QueryRowContext(t.Context(), "SELECT count(*) FROM files").Scan(&rows))
	write("INSERT INTO files VALUES (zeroblob(?))", grown)
	before := walSize()
	must(t, reader.Rollback())

	// The first commit checkpoints the WAL, and the second starts it again.
	write("INSERT INTO files VALUES (1)")
	write("INSERT INTO files VALUES (2)")
	if after := walSize(); before < grown || after >= grown {
		t.Errorf("the WAL went from %d to %d bytes, want it to shrink below %d", before, after, grown)
	}
}
