// Command tools applies a directory of migrations with goose or golang-migrate. It is a separate
// module so that neither becomes a dependency of the project.
//
//	tools goose|golang-migrate postgres|mysql|sqlite DSN DIR up|down
package main

import (
	"context"
	"database/sql"
	"log"
	"os"

	"github.com/golang-migrate/migrate/v4"
	"github.com/pressly/goose/v3"

	_ "github.com/golang-migrate/migrate/v4/database/mysql"
	_ "github.com/golang-migrate/migrate/v4/database/postgres"
	_ "github.com/golang-migrate/migrate/v4/database/sqlite"
	_ "github.com/golang-migrate/migrate/v4/source/file"
)

func main() {
	run := runMigrate
	if os.Args[1] == "goose" {
		run = runGoose
	}
	if err := run(os.Args[2], os.Args[3], os.Args[4], os.Args[5] == "up"); err != nil {
		log.Fatal(err)
	}
}

func runGoose(dialect, dsn, dir string, up bool) error {
	db, err := sql.Open(dialect, dsn)
	if err != nil {
		return err
	}
	defer db.Close()

	if err := goose.SetDialect(dialect); err != nil {
		return err
	}
	if up {
		return goose.UpContext(context.Background(), db, dir)
	}
	return goose.DownToContext(context.Background(), db, dir, 0)
}

func runMigrate(dialect, dsn, dir string, up bool) error {
	if dialect != "postgres" {
		dsn = dialect + "://" + dsn
	}
	m, err := migrate.New("file://"+dir, dsn)
	if err != nil {
		return err
	}
	defer m.Close()

	if up {
		return m.Up()
	}
	return m.Down()
}
