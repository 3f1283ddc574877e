package routers_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/jackc/pgx/v5"
	"github.com/labstack/echo/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/examples/routers"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

// txRouters call place and report its error in the way that is usual for each framework.
var txRouters = map[string]func(*retryproof.Client[pgx.Tx], func(context.Context) error) http.Handler{
	"chi": func(client *retryproof.Client[pgx.Tx], place func(context.Context) error) http.Handler {
		return routers.Chi(client, ann, func(w http.ResponseWriter, r *http.Request) {
			if place(r.Context()) != nil {
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			w.WriteHeader(http.StatusOK)
		})
	},
	"gin": func(client *retryproof.Client[pgx.Tx], place func(context.Context) error) http.Handler {
		return routers.Gin(client, func(c *gin.Context) { c.Set("userID", "ann") }, func(c *gin.Context) {
			if err := place(c); err != nil { // c itself is the context
				_ = c.AbortWithError(http.StatusInternalServerError, err)
				return
			}
			c.Status(http.StatusOK)
		})
	},
	"echo": func(client *retryproof.Client[pgx.Tx], place func(context.Context) error) http.Handler {
		authenticate := func(next echo.HandlerFunc) echo.HandlerFunc {
			return func(c *echo.Context) error {
				c.Set("userID", "ann")
				return next(c)
			}
		}
		return routers.Echo(client, authenticate, func(c *echo.Context) error {
			if err := place(c.Request().Context()); err != nil {
				return err
			}
			return c.NoContent(http.StatusOK)
		})
	},
}

// openPostgres returns a store in a new schema, and the name of an empty table.
func openPostgres(t *testing.T) (*postgres.Store, string) {
	t.Helper()
	schema := "routers_" + strings.ToLower(rand.Text())
	db, err := postgres.Open(t.Context(), postgres.Config{URL: testservice.Postgres(t), Schema: schema, Migrate: true})
	check(t, err)
	t.Cleanup(func() {
		_, err := db.Pool().Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		check(t, errors.Join(err, db.Close()))
	})

	_, err = db.Pool().Exec(t.Context(), "CREATE TABLE "+schema+".orders (n bigint)")
	check(t, err)
	return db, schema + ".orders"
}

func TestTx_RollsBackRerunsAndReplaysOnPostgres(t *testing.T) {
	t.Parallel()
	for name, newRouter := range txRouters {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, table := openPostgres(t)
			client, err := retryproof.New(db, config)
			check(t, err)

			// Run 1 fails after writing. Runs 2 and 3 overlap, so one of them cannot be serialized.
			var runs atomic.Int64
			overlap := make(chan struct{})
			server := httptest.NewServer(newRouter(client, func(ctx context.Context) error {
				_, err := db.Pool().Exec(ctx, "INSERT INTO "+table+" SELECT count(*) FROM "+table)
				switch runs.Add(1) {
				case 1:
					return errors.New("failure after the write")
				case 2:
					<-overlap
				case 3:
					close(overlap)
				}
				return err
			}))
			defer server.Close()

			want := func(path, key string, status int, replayed string) {
				if got, _ := post(t, server.URL+path, key); got.status != status || got.replayed != replayed {
					t.Errorf("%s %s: got %+v, want %d, replayed %q", path, key, got, status, replayed)
				}
			}
			want("/orders", "k0", 500, "")

			var clients sync.WaitGroup
			for i := range 8 {
				clients.Go(func() { want("/orders", fmt.Sprint("k", i), 200, "") })
			}
			clients.Wait()

			want("/orders", "k0", 200, "true")
			if name != "echo" { // echo has no such alias
				want("/orders/", "k0", 200, "true")
			}

			var rows, distinct int
			check(t, db.Pool().QueryRow(t.Context(), "SELECT count(*), count(DISTINCT n) FROM "+table).Scan(&rows, &distinct))
			if rows != 8 || distinct != 8 || runs.Load() <= 9 {
				t.Errorf("got %d rows, %d distinct, after %d runs; want 8, 8 and a rerun", rows, distinct, runs.Load())
			}
		})
	}
}
