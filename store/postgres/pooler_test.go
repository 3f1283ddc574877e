package postgres_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestStore_LostPreparedStatementNamesTheSetting(t *testing.T) {
	t.Parallel()
	s := newStore(t, testservice.Postgres(t), testConfig(t))

	err := s.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx pgx.Tx) error {
		list := store.List{Table: testTables[0], Limit: 1}
		_, err := s.Within(tx).List(ctx, list)
		must(t, err)

		// To the driver, this is what a pooler's switch to another server connection looks like.
		_, err = tx.Exec(ctx, "DEALLOCATE ALL")
		must(t, err)

		_, err = s.Within(tx).List(ctx, list)
		return err
	})

	known, ok := errors.AsType[*retrytype.Error](err)
	if !ok || !strings.Contains(known.Hint, "default_query_exec_mode") {
		t.Errorf("got %v, want a hint that names the setting", err)
	}
}
