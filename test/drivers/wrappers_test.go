//go:build integration

package drivers

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"net"
	"testing"

	"github.com/XSAM/otelsql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestNewSQL_CopiesTheDialerThroughWrappers(t *testing.T) {
	t.Parallel()
	config := installPostgres(t, postgres.Config{})
	server := mustParseURL(t, config.URL).Host

	// Only the dialer can reach the server, as with a cloud provider's connector.
	parsed, err := pgx.ParseConfig(config.URL)
	must(t, err)
	parsed.Port = 1
	parsed.DialFunc = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server)
	}
	connector := stdlib.GetConnector(*parsed)
	config.URL = ""

	nested := wrappingConnector{connector, func(conn driver.Conn) driver.Conn { return unwrapConn{tracedConn{conn}} }}
	for _, inner := range []driver.Connector{connector, nested} {
		handle := otelsql.OpenDB(inner)
		t.Cleanup(func() { _ = handle.Close() })
		newSQLStore(t, handle, config)
	}

	opaque := sql.OpenDB(wrappingConnector{connector, func(conn driver.Conn) driver.Conn { return struct{ driver.Conn }{conn} }})
	defer func() { _ = opaque.Close() }()
	_, err = postgres.NewSQL(t.Context(), opaque, config)
	wantNotDone(t, err, retrytype.CodeInvalid)
}

// pgx panics if the configuration of such a pool or connection is used to open another.
func TestNew_NamesTheRemedyForConnect2(t *testing.T) {
	t.Parallel()
	withURL := installPostgres(t, postgres.Config{})
	config := withURL
	config.URL = ""

	pool, err := pgxpool.New2(t.Context(), withURL.URL, pgxpool.Options{})
	must(t, err)
	t.Cleanup(pool.Close)

	_, err = postgres.New(t.Context(), pool, config)
	wantNotDone(t, err, retrytype.CodeInvalid)

	for _, handle := range []*sql.DB{stdlib.OpenDB2(withURL.URL, stdlib.Options2{}), stdlib.OpenDBFromPool(pool)} {
		t.Cleanup(func() { _ = handle.Close() })
		_, err = postgres.NewSQL(t.Context(), handle, config)
		wantNotDone(t, err, retrytype.CodeInvalid)

		newSQLStore(t, handle, withURL)
	}
}

func TestNewSQL_TestsThePoolerThroughAWrapper(t *testing.T) {
	t.Parallel()
	config := installPostgres(t, postgres.Config{})
	direct := config.URL
	pooled := testservice.AsRole(t, testservice.PgBouncer(t), testservice.AppRole)

	for _, config.URL = range []string{"", pooled} {
		_, err := postgres.NewSQL(t.Context(), openHandle(t, "otelsql-pgx", pooled), config)
		wantMisconfigured(t, err, "default_query_exec_mode")
	}

	// These handles send no prepared statement through the pooler.
	config.URL = pooled
	newSQLStore(t, openHandle(t, "otelsql-pgx", pooled+"&default_query_exec_mode=exec"), config)
	newSQLStore(t, openHandle(t, "otelsql-pgx", direct), config)
}

type wrappingConnector struct {
	driver.Connector
	wrap func(driver.Conn) driver.Conn
}

func (c wrappingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return c.wrap(conn), nil
}

type unwrapConn struct{ driver.Conn }

func (c unwrapConn) Unwrap() driver.Conn { return c.Conn }

type tracedConn struct{ driver.Conn }

func (c tracedConn) WrappedConn() driver.Conn { return c.Conn }
