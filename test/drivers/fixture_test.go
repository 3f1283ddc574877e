package drivers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/retrytype"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantNotDone(t testing.TB, err error, code retrytype.Code) {
	t.Helper()
	if retrytype.CodeOf(err) != code || retrytype.OutcomeOf(err) != retrytype.NotDone {
		t.Errorf("got %v, want the code %s and the outcome NotDone", err, code)
	}
}

func uniqueName() string { return fmt.Sprintf("test_%x", rand.Uint64()) }

// runStatement runs a statement on a PostgreSQL server.
func runStatement(t testing.TB, address, statement string) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	conn, err := pgx.Connect(ctx, address)
	must(t, err)
	defer func() { _ = conn.Close(ctx) }()

	_, err = conn.Exec(ctx, statement)
	must(t, err)
}
