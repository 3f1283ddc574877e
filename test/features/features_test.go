package features_test

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/migration"
	"github.com/retryproof/retryproof/store/sqlite"
	"github.com/retryproof/retryproof/webhook"
)

type sqlClient = retryproof.Client[*sql.Tx]

// migrated returns the path of a database to which the generated migration for features was applied.
func migrated(t *testing.T, features ...store.Feature) string {
	t.Helper()
	files, err := migration.Generate(migration.Config{Dialect: "sqlite", Features: features})
	ok(t, err)
	up, _, _ := strings.Cut(files[0].SQL, "-- +goose Down")

	path := filepath.Join(t.TempDir(), "shop.db")
	handle, err := sql.Open("sqlite", path+"?_pragma=synchronous(off)")
	ok(t, err)
	_, err = handle.ExecContext(t.Context(), up)
	ok(t, err)
	ok(t, handle.Close())
	return path
}

func clientWith(t *testing.T, features ...store.Feature) *sqlClient {
	t.Helper()
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: migrated(t, features...), Features: features})
	ok(t, err)
	t.Cleanup(func() { ok(t, db.Close()) })

	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	ok(t, err)
	return client
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantLine(t *testing.T, err error, line string) {
	t.Helper()
	if retrytype.CodeOf(err) != retrytype.CodeMisconfigured || !strings.Contains(err.Error(), line) {
		t.Errorf("got %v, want a misconfiguration that names %s", err, line)
	}
}

// panicOf returns what f panics with as an error of the code that the other cases have.
func panicOf(f func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = retrytype.Reject(retrytype.CodeMisconfigured, fmt.Sprint(p), nil)
		}
	}()
	f()
	return nil
}

func features(constants string) string { return "`Features: []store.Feature{" + constants + "}`" }

var echo = retryproof.Operation[*sql.Tx, int, int, int]{
	Repeat: retryproof.Never(),
	Call:   func(_ context.Context, _ string, n int) (int, error) { return n, nil },
}

func zero(context.Context, *sql.Tx) (int, error) { return 0, nil }

func ignore(context.Context, *sql.Tx, retryproof.Message) error { return nil }

func keysOf(c *sqlClient) *idempotency.Keys[*sql.Tx] {
	return idempotency.New(c, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
}

func TestFeatures_MissingOneNamesTheLineToAdd(t *testing.T) {
	t.Parallel()
	const keys, operations, inbox = store.FeatureKeys, store.FeatureOperations, store.FeatureInbox
	ctx := t.Context()
	broker, err := memory.New(clock.System(), memory.Config{})
	ok(t, err)
	counts := stream.NewTables("counts", func(n *int64, c *store.Columns) {
		store.Int(c, "n", n)
		c.Key()
		c.Changes()
	})
	type provider struct{ notify.Provider }

	for _, c := range []struct {
		name string
		has  store.Feature
		use  func(c *sqlClient) error
		line string
	}{
		{"Define", keys, func(c *sqlClient) error {
			return apptest.ErrOf(retryproof.Define(c, "charge", echo))
		}, features("store.FeatureOperations")},
		{"DefineJob", inbox, func(c *sqlClient) error {
			return apptest.ErrOf(retryproof.DefineJob(c, "mail", func(context.Context, int) error { return nil }))
		}, features("store.FeatureOperations, store.FeatureInbox")},
		{"saga", keys, func(c *sqlClient) error {
			charge := saga.Operation[*sql.Tx, int, int]{Repeat: echo.Repeat, Call: echo.Call}
			return apptest.ErrOf(saga.Define(c, "checkout", saga.Call("charge", charge)))
		}, features("store.FeatureOperations")},
		{"webhook", keys, func(c *sqlClient) error {
			find := func(context.Context, string) (webhook.Endpoint, error) { return webhook.Endpoint{}, nil }
			return apptest.ErrOf(webhook.New(c, webhook.Config{Endpoint: find}))
		}, features("store.FeatureOperations")},
		{"Every", keys, func(c *sqlClient) error {
			return c.Every("report", retryproof.Interval(time.Hour), func(context.Context, *sql.Tx, time.Time) error { return nil })
		}, features("store.FeatureKeys, store.FeatureSchedules")},
		{"Subscribe through the database", operations, func(c *sqlClient) error {
			return c.Subscribe("billing", ignore)
		}, features("store.FeatureOperations, store.FeatureOutbox, store.FeatureInbox")},
		{"Subscribe at a broker", keys, func(c *sqlClient) error {
			topic, err := c.Topic("orders", broker)
			if err != nil {
				return err
			}
			return topic.Subscribe("billing", ignore)
		}, features("store.FeatureKeys, store.FeatureInbox")},
		{"Topic that only sends", keys, func(c *sqlClient) error {
			return apptest.ErrOf(c.Topic("orders", new(apptest.Sender)))
		}, features("store.FeatureKeys, store.FeatureOutbox")},
		{"Config.Queue that only sends", keys, func(c *sqlClient) error {
			return apptest.ErrOf(retryproof.New(c.DB(), retryproof.Config{Service: "shop", Queue: new(apptest.Sender)}))
		}, features("store.FeatureKeys, store.FeatureOutbox")},
		{"Publish", keys, func(c *sqlClient) error {
			return c.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
				return c.Publish(ctx, tx, retryproof.Event{Type: "placed"})
			})
		}, features("store.FeatureKeys, store.FeatureOutbox")},
		{"Once", inbox, func(c *sqlClient) error {
			scope := retryproof.Scope{Endpoint: "invoice", Key: "k1"}
			return apptest.ErrOf(retryproof.Once(ctx, c, scope, 0, zero))
		}, features("store.FeatureKeys, store.FeatureInbox")},
		{"keys.Tx", inbox, func(c *sqlClient) error {
			return panicOf(func() { keysOf(c).Tx(func(http.ResponseWriter, *http.Request, *sql.Tx) error { return nil }) })
		}, features("store.FeatureKeys, store.FeatureInbox")},
		{"keys.TxMiddleware", inbox, func(c *sqlClient) error {
			return panicOf(func() { keysOf(c).TxMiddleware() })
		}, features("store.FeatureKeys, store.FeatureInbox")},
		{"keys.Middleware", keys, func(c *sqlClient) error {
			return apptest.ErrOf(keysOf(c).Middleware("charge", idempotency.External{Repeat: retryproof.Never()}))
		}, features("store.FeatureOperations")},
		{"saga.Participant", keys, func(c *sqlClient) error {
			return apptest.ErrOf(saga.NewParticipant(c))
		}, "`Tables: saga.Tables()`"},
		{"reconcile", keys, func(c *sqlClient) error {
			return reconcile.Daily(c, nil)
		}, "`Tables: reconcile.Tables()`"},
		{"notify", operations, func(c *sqlClient) error {
			channels := map[string]notify.Channel{"phone": {Provider: provider{}}}
			return apptest.ErrOf(notify.New(c, "push", notify.Config{Channels: channels}))
		}, "`Tables: notify.Tables()`"},
		{"region", operations, func(c *sqlClient) error {
			fenced := region.NewFenced(c.DB(), region.Fence{Here: "eu"})
			return apptest.ErrOf(retryproof.New(fenced, retryproof.Config{Service: "shop@eu"}))
		}, "`Tables: region.Tables()`"},
		{"stream", keys, func(c *sqlClient) error {
			return apptest.ErrOf(stream.New(c.DB(), nil, stream.Program[int64, int]{
				Tables: counts,
				Row:    func(int) (int64, error) { return 0, nil },
				Step:   func(n int64, _ int) int64 { return n },
			}, stream.Config{Job: "counts"}))
		}, "`Tables: program.Tables.Schemas()`"},
		{"Config.KeyStore", keys, func(c *sqlClient) error {
			return apptest.ErrOf(retryproof.New(c.DB(), retryproof.Config{Service: "shop", KeyStore: c.DB()}))
		}, features("store.FeatureOperations")},
		{"sequence", keys, func(c *sqlClient) error {
			return apptest.ErrOf(sequence.In(c.DB()).Last(ctx, sequence.CounterID{Stream: "notes", Caller: "ann", Device: "phone"}))
		}, "`Tables: sequence.Tables()`"},
		{"window", keys, func(c *sqlClient) (reported error) {
			codes := window.Window{DB: c.DB(), Observe: func(_ string, err error) { reported = err }}
			codes.Enter(ctx, window.Entry{Key: "codes to ann", Request: "1"})
			return reported
		}, "`Tables: window.Tables()`"},
		{"locator", keys, func(c *sqlClient) error {
			return apptest.ErrOf(locator.In(c.DB()).Get(ctx, locator.Name{Kind: "note", Owner: "ann", ID: "1"}))
		}, "`Tables: locator.Tables()`"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			wantLine(t, c.use(clientWith(t, c.has)), c.line)
		})
	}
}

func TestFeatures_MigrationForFewerNamesBothFixes(t *testing.T) {
	t.Parallel()
	path := migrated(t, store.FeatureKeys)

	_, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	wantLine(t, err, features("store.FeatureKeys"))

	more := []store.Feature{store.FeatureKeys, store.FeatureSchedules}
	_, err = sqlite.Open(t.Context(), sqlite.Config{Path: path, Features: more})
	wantLine(t, err, "`--features keys,schedules`")
}

func TestFeatures_SuggestedCommandCreatesOnlyTheirTables(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "shop.db")

	_, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, Features: []store.Feature{store.FeatureOperations}})
	wantLine(t, err, path+" --features operations up")

	_, err = sqlite.Open(t.Context(), sqlite.Config{Path: path})
	wantLine(t, err, path+" up")
}

// A window admits every request when its database fails. A missing table never heals, so it must not go
// unnoticed in a program that has no Observe. The test is serial, because it replaces the default logger.
func TestFeatures_WindowWithoutItsTableLogs(t *testing.T) {
	codes := window.Window{DB: clientWith(t, store.FeatureKeys).DB()}
	var logged strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))

	codes.Enter(t.Context(), window.Entry{Key: "codes to ann", Request: "1"})
	if !strings.Contains(logged.String(), "`Tables: window.Tables()`") {
		t.Errorf("got the log %q, want the line to add", logged.String())
	}
}

// The background tasks, the console, operators' actions and the check after a restore belong to no
// feature, so they must work with the tables of any.
func TestFeatures_EachAloneCanBeOperated(t *testing.T) {
	t.Parallel()
	for feature, tables := range map[store.Feature]int{
		store.FeatureKeys: 5, store.FeatureOperations: 8, store.FeatureOutbox: 8, store.FeatureInbox: 9, store.FeatureSchedules: 6,
	} {
		t.Run(string(feature), func(t *testing.T) {
			t.Parallel()
			ctx, client := t.Context(), clientWith(t, feature)
			ok(t, client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
				var got int
				err := tx.QueryRowContext(ctx, "SELECT count(*) FROM sqlite_schema WHERE type = 'table'").Scan(&got)
				if got != tables {
					t.Errorf("got %d tables, want %d", got, tables)
				}
				return err
			}))

			restore.RequireCheck(client, func(context.Context, bool) error { return nil })
			runTasks := func() {
				for _, task := range extend.Tasks(client) {
					if _, err := task.RunOnce(ctx); err != nil {
						t.Errorf("task %s: %v", task.Name, err)
					}
				}
			}
			runTasks()

			kinds := []admin.Kind{admin.Restored}
			if feature == store.FeatureKeys || feature == store.FeatureOperations {
				scope := retryproof.Scope{Endpoint: "invoice", Caller: "ann", Key: "k1"}
				ok(t, apptest.ErrOf(retryproof.Once(ctx, client, scope, 0, zero)))
				kinds = []admin.Kind{admin.Erase, admin.Restored}
			}

			operator := admin.New(client)
			for _, kind := range kinds {
				command := admin.Command{Kind: kind, Targets: []string{"ann"}, Actor: "olga", Reason: "test"}
				actions, err := operator.Submit(ctx, command)
				ok(t, err)
				runTasks()
				if action, err := operator.Action(ctx, actions[0].ID); err != nil || action.Status != admin.Done {
					t.Errorf("%s: got %+v, %v, want it done", kind, action, err)
				}
			}

			console, err := operator.Handler(admin.Config{Authorize: func(*http.Request) (string, error) { return "olga", nil }})
			ok(t, err)
			for _, page := range strings.Fields("/overview /work /queues /search?key=k1 /conflicts /dead-letters /actions") {
				w := httptest.NewRecorder()
				console.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, page, nil))
				if w.Code != http.StatusOK {
					t.Errorf("GET %s: got %d", page, w.Code)
				}
			}
		})
	}
}
