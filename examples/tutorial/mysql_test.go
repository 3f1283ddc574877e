package main

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"regexp"
	"testing"

	gomysql "github.com/go-sql-driver/mysql"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestTutorial_RunsAsOrdinaryMySQLUser(t *testing.T) {
	t.Parallel()
	database := testservice.FreshMySQL(t)
	connector, err := gomysql.MySQLDriver{}.OpenConnector(testservice.MySQLDSN(t, database))
	check(t, err)
	handle := sql.OpenDB(placeholderConnector{connector})
	t.Cleanup(func() { _ = handle.Close() })

	const privilegeRequired = 1227
	_, err = handle.Exec("SET GLOBAL max_connections = @@max_connections")
	if !errors.Is(err, &gomysql.MySQLError{Number: privilegeRequired}) {
		t.Fatalf("got %v, want the user to lack global privileges", err)
	}

	db, err := mysql.New(t.Context(), handle, mysql.Config{Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })

	checkFlow(t, db, db.Pool())
}

// placeholderConnector replaces PostgreSQL's $1 with MySQL's ?, so that the test runs the
// tutorial's routes and not a copy of them.
type placeholderConnector struct{ driver.Connector }

func (c placeholderConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return placeholderConn{conn.(mysqlConn)}, nil
}

// mysqlConn lists the driver's optional interfaces, which a wrapper would otherwise hide.
type mysqlConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ConnPrepareContext
	driver.ExecerContext
	driver.NamedValueChecker
	driver.Pinger
	driver.QueryerContext
	driver.SessionResetter
	driver.Validator
}

type placeholderConn struct{ mysqlConn }

var placeholder = regexp.MustCompile(`\$\d+`)

// PrepareContext receives every statement that has arguments.
func (c placeholderConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	return c.mysqlConn.PrepareContext(ctx, placeholder.ReplaceAllString(query, "?"))
}
