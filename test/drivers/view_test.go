package drivers

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
)

// sqlSession is one connection of an SQL client.
type sqlSession struct {
	*testing.T
	conn *sql.Conn
}

func connectSQL(t *testing.T, driver, address string) sqlSession {
	db, err := sql.Open(driver, address)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	conn, err := db.Conn(t.Context())
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return sqlSession{t, conn}
}

func (s sqlSession) exec(statement string) error {
	_, err := s.conn.ExecContext(s.Context(), statement)
	return err
}

// want checks that the result of a query, with spaces between values and "; " after rows, contains text.
func (s sqlSession) want(query, text string) {
	s.Helper()
	rows, err := s.conn.QueryContext(s.Context(), query)
	must(s, err)
	defer func() { _ = rows.Close() }()
	columns, err := rows.Columns()
	must(s, err)

	got := ""
	for rows.Next() {
		values := make([]any, len(columns))
		for i := range values {
			values[i] = new(sql.NullString)
		}
		must(s, rows.Scan(values...))
		for _, v := range values {
			got += v.(*sql.NullString).String + " "
		}
		got = strings.TrimSpace(got) + "; "
	}
	must(s, rows.Err())
	if !strings.Contains(got, text) {
		s.Errorf("%s:\n got %q\nwant %q", query, got, text)
	}
}

func (s sqlSession) wantRejected(statements ...string) {
	s.Helper()
	for _, statement := range statements {
		if s.exec(statement) == nil {
			s.Errorf("%s: got no error", statement)
		}
	}
}

func viewScript(t *testing.T, dialect string) string {
	script, err := os.ReadFile("../../store/views/records." + dialect + ".sql")
	must(t, err)
	return string(script)
}

// checkView stores a record of each kind, and reads them through the view. It returns the ID of one.
func checkView[Tx any](reader sqlSession, view string, db store.Transactor[Tx]) retrytype.ID {
	t, ctx := reader.T, reader.Context()
	s := newPersonalShop[string](t, db)
	scope := func(key retrytype.Key) retrytype.Scope {
		return retrytype.Scope{Endpoint: "shop", Caller: "zoë", Key: key}
	}

	_, err := s.pay.Do(ctx, scope("old"), "tea")
	must(t, err)
	s.clock.Advance(100 * 24 * time.Hour)
	s.clock.Advance(time.Second - time.Duration(s.clock.Now().Nanosecond()))
	tasks := extend.Tasks(s.client)
	_, err = tasks[slices.IndexFunc(tasks, func(t extend.Task) bool { return t.Name == "prune" })].RunOnce(ctx)
	must(t, err)

	_, err = s.pay.Do(ctx, scope("paid"), "thé")
	must(t, err)
	_, err = retryproof.Once(ctx, s.client, scope("once"), 0, func(ctx context.Context, tx Tx) ([]byte, error) {
		must(t, errOf(s.mail.Start(ctx, tx, "hello", retryproof.OncePer(retrytype.Scope{Key: "mail"}))))
		_, err := s.checkout.Start(ctx, tx, scope("cart"), "tea")
		return []byte("\x01\x00\xc9 binary"), err
	})
	must(t, err)

	from := " FROM " + view
	reader.want("SELECT kind, state, service, operation"+from+" ORDER BY kind, state",
		"job SCHEDULED shop mail; operation SCHEDULED shop checkout.charge; operation SUCCEEDED shop pay; "+
			"saga RUNNING shop checkout; tombstone SUCCEEDED; transaction SUCCEEDED shop; ")
	reader.want("SELECT caller, endpoint, input, result"+from+" WHERE idempotency_key = 'paid'", `zoë shop "thé" "thé";`)
	reader.want("SELECT result"+from+" WHERE kind = 'transaction'", " binary;")

	inDays := func(n int) string { return s.clock.Now().UTC().AddDate(0, 0, n).Format("'2006-01-02 15:04:05.000'") }
	reader.want("SELECT kind"+from+" WHERE next_attempt_at = created_at AND created_at = "+inDays(0), "job")
	reader.want("SELECT kind"+from+" WHERE expires_at = "+inDays(30), "transaction")
	reader.want("SELECT kind"+from+" WHERE expires_at = "+inDays(90), "operation")

	reader.wantRejected("DELETE"+from, "UPDATE "+view+" SET caller_hash = 1", "INSERT INTO "+view+" (id) VALUES ('x')")
	return s.pay.ID(scope("paid"))
}

// checkJobStates puts every record of a table into the states that a job shows differently.
func checkJobStates(owner sqlSession, table, view string) {
	for stored, shown := range map[string]string{"UNKNOWN": "RETRYING", "VOID": "CANCELED"} {
		must(owner, owner.exec("UPDATE "+table+" SET state = '"+stored+"'"))
		owner.want("SELECT kind, state FROM "+view+" ORDER BY kind", "job "+shown+"; operation "+stored+";")
	}
}

func TestView_OnPostgres(t *testing.T) {
	t.Parallel()
	const view = "retryproof_views.records"
	address := testservice.FreshPostgres(t)
	db := openPostgres(t, postgres.Config{URL: address, Schema: "retryproof", Tables: personalTables})
	owner, reader := connectSQL(t, "pgx", address), connectSQL(t, "pgx", testservice.AsRole(t, address, testservice.AppRole))

	tool := func(name string, args ...string) {
		if out, err := exec.CommandContext(t.Context(), name, append(args, "--dbname", address)...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", name, err, out)
		}
	}
	withoutView, withView := filepath.Join(t.TempDir(), "dump"), filepath.Join(t.TempDir(), "dump")
	tool("pg_dump", "-Fc", "--file", withoutView)

	must(t, owner.exec(viewScript(t, "postgres")))
	must(t, owner.exec(viewScript(t, "postgres")))
	must(t, reader.exec("SET timezone = 'UTC'; SET enable_seqscan = off"))
	id := checkView(reader, view, db)
	checkJobStates(owner, "retryproof.operations", view)

	const ofCaller = "SELECT count(*) FROM " + view + " WHERE retryproof_views.caller_hash('zoë') IN (caller_hash, origin_hash)"
	reader.want(ofCaller, "5;")
	reader.want("EXPLAIN "+ofCaller, "Index Cond: (origin_hash")
	reader.want(fmt.Sprintf("EXPLAIN SELECT * FROM %s WHERE id = '%s'", view, id), "Index Cond: (id")

	tool("pg_dump", "-Fc", "--file", withView)
	tool("pg_restore", "--clean", "--single-transaction", withoutView)
	reader.want(ofCaller, "0;")
	tool("pg_restore", "--clean", "--single-transaction", withView)
	must(t, owner.exec("ALTER TABLE retryproof.operations ADD COLUMN note text, ALTER COLUMN attempts TYPE bigint"))
	reader.want(ofCaller, "5;")

	must(t, owner.exec("REVOKE SELECT ON retryproof.operations FROM "+testservice.AppRole))
	reader.wantRejected(ofCaller)
	must(t, owner.exec("DROP TABLE retryproof.operations"))
}

func TestView_OnMySQL(t *testing.T) {
	t.Parallel()
	config := installMySQL(t, mysql.Config{Tables: personalTables})
	address, err := url.Parse(config.URL)
	must(t, err)
	views := strings.TrimPrefix(address.Path, "/") + "_views"

	superuser, err := url.Parse(os.Getenv("RETRYPROOF_TEST_MYSQL"))
	must(t, err)
	address.User = superuser.User
	owner := connectSQL(t, "mysql", testservice.MySQLDSN(t, address.String())+"?multiStatements=true")
	must(t, owner.exec(strings.ReplaceAll(viewScript(t, "mysql"), "retryproof_views", views)))
	t.Cleanup(func() { testservice.MySQLAdmin(t, config.URL, "DROP DATABASE "+views) })
	testservice.MySQLAdmin(t, config.URL, "GRANT ALL ON "+views+".* TO {user}")

	db, err := mysql.Open(t.Context(), config)
	must(t, err)
	t.Cleanup(func() { must(t, db.Close()) })
	reader, view := connectSQL(t, "mysql", testservice.MySQLDSN(t, config.URL)), views+".records"
	id := checkView(reader, view, db)
	checkJobStates(owner, "retryproof_operations", view)

	example := func(part string) string {
		text := testservice.FindBlock(t, "library/admin.md", part).Text
		return strings.NewReplacer("retryproof_views", views, "'ann'", "'zoë'").Replace(text)
	}

	// The reader's client may have another collation than the one that created the view.
	for _, names := range []string{"latin1", "utf8mb4", "utf8mb4 COLLATE utf8mb4_unicode_ci"} {
		must(t, reader.exec("SET NAMES "+names))
		must(t, reader.exec(example("kind = 'job'")))
		must(t, reader.exec("SELECT 1 FROM "+view+" WHERE id = 'x' OR service = 'x' OR operation = 'x' OR input = 'x'"))
	}

	setHash, ofCaller, _ := strings.Cut(example("SET @hash"), ";")
	must(t, reader.exec(setHash))
	reader.want(strings.Replace(ofCaller, "*", "count(*)", 1), "5;")

	// The optimizer scans a table that has few other rows.
	must(t, owner.exec(`INSERT INTO retryproof_operations (id, caller_hash)
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) SELECT i, i FROM n`))
	must(t, owner.exec(setHash))
	owner.want("EXPLAIN "+ofCaller, "index_merge")
	owner.want(fmt.Sprintf("EXPLAIN SELECT * FROM %s WHERE raw_id = '%s'", view, id), "const PRIMARY")
	must(t, owner.exec("DROP TABLE retryproof_operations"))
}

func TestView_OnSQLite(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "db")
	db := openPersonalSQLite(t, path)
	reader := connectSQL(t, "sqlite", path)
	must(t, reader.exec(viewScript(t, "sqlite")))
	checkView(reader, "retryproof_records", db)
	checkJobStates(reader, "retryproof_operations", "retryproof_records")

	must(t, db.Drop(t.Context()))
	must(t, connectSQL(t, "sqlite", path).exec("CREATE TABLE carts (id); ALTER TABLE carts RENAME TO orders"))
}
