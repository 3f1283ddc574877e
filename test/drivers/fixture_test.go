package drivers

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"net/url"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/testservice"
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

// newMySQLDatabase creates a database, returns its URL and drops it when the test ends.
func newMySQLDatabase(t testing.TB) string {
	t.Helper()
	server, err := url.Parse(testservice.MySQL(t))
	must(t, err)
	admin, err := sql.Open("mysql", server.User.String()+"@tcp("+server.Host+")/")
	must(t, err)

	name := uniqueName()
	t.Cleanup(func() {
		_, _ = admin.Exec("DROP DATABASE " + name)
		_ = admin.Close()
	})
	_, err = admin.Exec("CREATE DATABASE " + name)
	must(t, err)
	return server.JoinPath(name).String()
}
