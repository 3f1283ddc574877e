package mysql_test

import (
	"context"
	"database/sql"
	"log/slog"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestOperation_ProcedureThatCommitsIsNotRepeated(t *testing.T) {
	t.Parallel()
	handle := connect(t, newDSN(t))
	execute(t, handle, "CREATE TABLE credits (amount int)",
		"CREATE PROCEDURE credit() BEGIN START TRANSACTION; INSERT INTO credits VALUES (10); COMMIT; END")

	config := retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)}
	client, err := retryproof.New(newStore(t, handle, mysql.Config{}), config)
	must(t, err)
	op, err := retryproof.Define(client, "pay", retryproof.Operation[*sql.Tx, int, string, string]{
		Call: func(context.Context, string, int) (string, error) { return "ch_1", nil },
		Commit: func(ctx context.Context, tx *sql.Tx, _ int, charge string) (string, error) {
			_, err := tx.ExecContext(ctx, "CALL credit()")
			return charge, err
		},
	})
	must(t, err)

	scope := retrytype.Scope{Key: "k"}
	_, doErr := op.Do(t.Context(), scope, 10)
	_, reportErr := op.Report(t.Context(), op.ID(scope), retryproof.Report[string]{Source: "webhook", Reply: "ch_1"})

	var credits int
	must(t, handle.QueryRow("SELECT count(*) FROM credits").Scan(&credits))
	if credits != 1 || doErr == nil || reportErr == nil {
		t.Errorf("got %d credits, %v and %v; want 1 and two errors", credits, doErr, reportErr)
	}
}
