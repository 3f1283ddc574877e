package drivers

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
)

// A setup is a migrated database whose grants a test may change, one table at a time.
type setup struct {
	url    string
	prefix string // qualifies the name of a table
	user   string
	admin  func(statement string)
	open   func(url string) (sqlStore, error)
}

type sqlStore interface {
	store.Transactor[*sql.Tx]
	Close() error
}

func eachSetup(t *testing.T, features []store.Feature, test func(*testing.T, setup)) {
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		config := installPostgres(t, postgres.Config{Features: features})
		test(t, setup{
			url:    config.URL,
			prefix: config.Schema + ".",
			user:   testservice.AppRole,
			admin:  func(statement string) { runStatement(t, testservice.Postgres(t), statement) },
			open: func(url string) (sqlStore, error) {
				handle := connect(t, "pgx", url)
				handle.SetMaxIdleConns(0)
				return postgres.NewSQL(t.Context(), handle, postgres.Config{Schema: config.Schema, Features: features})
			},
		})
	})

	t.Run("mysql", func(t *testing.T) {
		t.Parallel()
		config := installMySQL(t, mysql.Config{Features: features})
		s := setup{
			url:    config.URL,
			prefix: "{database}.retryproof_",
			user:   "{user}",
			admin:  func(statement string) { testservice.MySQLAdmin(t, config.URL, statement) },
			open: func(url string) (sqlStore, error) {
				return mysql.Open(t.Context(), mysql.Config{URL: url, Features: features})
			},
		}

		// MySQL cannot revoke a part of a grant on the whole database.
		if features == nil {
			s.admin("REVOKE ALL ON {database}.* FROM {user}")
			s.admin("GRANT SELECT, INSERT, UPDATE, DELETE ON {database}.`0_retryproof_dump_seal` TO {user}")
			for _, table := range append(retryproof.Tables(), store.Identities) {
				s.grant("SELECT, INSERT, UPDATE, DELETE", table.Name)
			}
		}
		test(t, s)
	})
}

func (s setup) grant(privilege, table string) {
	s.admin("GRANT " + privilege + " ON " + s.prefix + table + " TO " + s.user)
}

func (s setup) revoke(privilege, table string) {
	s.admin("REVOKE " + privilege + " ON " + s.prefix + table + " FROM " + s.user)
}

func (s setup) mustOpen(t *testing.T) sqlStore {
	t.Helper()
	db, err := s.open(s.url)
	must(t, err)
	t.Cleanup(func() { must(t, db.Close()) })
	return db
}

func wantMisconfigured(t *testing.T, err error, names ...string) {
	t.Helper()
	if retrytype.CodeOf(err) != retrytype.CodeMisconfigured {
		t.Fatalf("%v: got %v, want CodeMisconfigured", names, err)
	}
	for _, name := range names {
		if !strings.Contains(err.Error(), name) {
			t.Errorf("%q does not name %s", err, name)
		}
	}
}

func wantNoRetry(t *testing.T, w *httptest.ResponseRecorder, code retrytype.Code) {
	t.Helper()
	problem, _ := idempotency.ParseProblem(w.Body.Bytes())
	if problem.Code != code || w.Code != http.StatusInternalServerError || problem.RetryAfter != 0 {
		t.Errorf("got %d %+v, want 500 %s without a delay", w.Code, problem, code)
	}
}

func TestSetup_EachMissingGrantStopsStartUp(t *testing.T) {
	t.Parallel()
	eachSetup(t, nil, func(t *testing.T, s setup) {
		for _, table := range append(retryproof.Tables(), store.Identities) {
			for _, privilege := range []string{"SELECT", "INSERT", "UPDATE", "DELETE"} {
				s.revoke(privilege, table.Name)
				_, err := s.open(s.url)
				wantMisconfigured(t, err, privilege, table.Name)
				s.grant(privilege, table.Name)
			}
		}
		s.mustOpen(t)
	})
}

func TestSetup_WrongLoginStopsStartUp(t *testing.T) {
	t.Parallel()
	eachSetup(t, nil, func(t *testing.T, s setup) {
		address, err := url.Parse(s.url)
		must(t, err)

		address.Path = "/mistyped"
		_, err = s.open(address.String())
		wantMisconfigured(t, err, "mistyped")

		_, err = s.open(testservice.AsRole(t, s.url, "stranger"))
		wantMisconfigured(t, err, "stranger")
	})
}

func TestSetup_LaterMistakeIsNotTemporary(t *testing.T) {
	t.Parallel()
	eachSetup(t, nil, func(t *testing.T, s setup) {
		routes := routeOfEachKind(t, s.mustOpen(t))
		paths := []string{"/tx", "/serve", "/middleware"}

		for _, path := range paths {
			s.revoke("INSERT", "operations")
			wantNoRetry(t, post(routes, path, "k1"), retrytype.CodeMisconfigured)

			s.grant("INSERT", "operations")
			if w := post(routes, path, "k1"); w.Code >= http.StatusAccepted {
				t.Errorf("%s after the grant: got %d %s", path, w.Code, w.Body)
			}
		}

		s.admin("DROP TABLE " + s.prefix + "operations")
		for _, path := range paths {
			wantNoRetry(t, post(routes, path, "k2"), retrytype.CodeMisconfigured)
		}
		_, err := s.open(s.url)
		wantMisconfigured(t, err, "operations")
	})
}

func TestSetup_MissingTableOfApplicationIsNotTemporary(t *testing.T) {
	t.Parallel()
	eachSetup(t, nil, func(t *testing.T, s setup) {
		client, keys := newKeys(t, s.mustOpen(t), retryproof.Config{Service: "shop"})
		insert := func(ctx context.Context, tx *sql.Tx, id int) error {
			_, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO unmigrated VALUES (%d)", id))
			return err
		}

		charge, err := retryproof.Define(client, "charge", retryproof.Operation[*sql.Tx, int, int, int]{
			Repeat:  retryproof.Never(),
			Prepare: insert,
			Call:    forbiddenCall(t),
		})
		must(t, err)
		_, err = charge.Do(t.Context(), retrytype.Scope{Caller: "ann", Key: "k1"}, 1)
		wantMisconfigured(t, err, "unmigrated")

		route := keys.Tx(func(_ http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
			return insert(r.Context(), tx, 1)
		})
		wantNoRetry(t, post(route, "/orders", "k2"), retrytype.CodeMisconfigured)
	})
}

func forbiddenCall(t *testing.T) func(context.Context, string, int) (int, error) {
	return func(context.Context, string, int) (int, error) {
		t.Error("the provider was called")
		return 1, nil
	}
}

func TestSetup_MissingFeatureStopsBeforeTheCall(t *testing.T) {
	t.Parallel()
	eachSetup(t, []store.Feature{store.FeatureKeys}, func(t *testing.T, s setup) {
		client, _ := newKeys(t, s.mustOpen(t), retryproof.Config{Service: "shop"})
		charge, err := retryproof.Define(client, "charge", retryproof.Operation[*sql.Tx, int, int, int]{
			Repeat: retryproof.Never(),
			Call:   forbiddenCall(t),
		})
		if err == nil {
			_, err = charge.Do(t.Context(), retrytype.Scope{Caller: "ann", Key: "k1"}, 1)
		}
		wantMisconfigured(t, err, "Config.Features")
	})
}

func TestSetup_PacketLimitIsNotTemporary(t *testing.T) {
	t.Parallel()
	config := installMySQL(t, mysql.Config{})
	handle := connect(t, "mysql", testservice.MySQLDSN(t, config.URL)+"?maxAllowedPacket=65536")
	db, err := mysql.New(t.Context(), handle, mysql.Config{})
	must(t, err)
	t.Cleanup(func() { must(t, db.Close()) })

	client, keys := newKeys(t, db, retryproof.Config{Service: "shop"})
	large := strings.Repeat("x", 100_000)
	route := keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) (err error) {
		switch r.URL.Path {
		case "/response":
			_, err = fmt.Fprint(w, large)
		case "/event":
			err = client.Publish(r.Context(), tx, retryproof.Event{Type: "placed", Body: []byte(large)})
		case "/statement":
			_, err = tx.ExecContext(r.Context(), "DO '"+large+"'")
		}
		return err
	})

	for _, path := range []string{"/response", "/event", "/statement"} {
		wantNoRetry(t, post(route, path, "k1"), retrytype.CodePermanent)
	}
}
