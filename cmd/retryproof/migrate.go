package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/store/sqlite"
)

// migrateCommand changes the tables of a store.
type migrateCommand struct {
	Store  string `type:"address" env:"RETRYPROOF_STORE" help:"postgres://…, dynamodb://REGION/TABLE or sqlite:PATH, or file:PATH of a file with the URL." required:"" placeholder:"URL"`
	Action string `arg:"" enum:"up,down,status,sql" help:"up makes what is missing, sql only prints the statements for that, down removes the tables with all that is in them, status only shows."`
}

// migratable is a store with tables.
type migratable interface {
	Tables(ctx context.Context) ([]sqlite.Step, error)
	Migrate(ctx context.Context) error
	Drop(ctx context.Context) error
	Close() error
}

// Run migrates and prints one line for each table, column and index, or the SQL of those that are missing.
func (c *migrateCommand) Run(ctx context.Context, out cli.Output) (err error) {
	s, err := c.open(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	switch c.Action {
	case "up":
		err = s.Migrate(ctx)
	case "down":
		err = s.Drop(ctx)
	}
	if err != nil {
		return open.StoreError(err)
	}
	steps, err := s.Tables(ctx)
	for _, step := range steps {
		switch {
		case c.Action == "sql" && !step.Applied:
			fmt.Fprintf(out.Stdout, "%s;\n", step.SQL)
		case c.Action == "sql":
		case step.Applied:
			fmt.Fprintf(out.Stdout, "applied  %s\n", step.Object)
		default:
			fmt.Fprintf(out.Stdout, "missing  %s\n", step.Object)
		}
	}
	return err
}

func (c *migrateCommand) open(ctx context.Context) (migratable, error) {
	if c.Store == "memory" || c.Action == "sql" && strings.HasPrefix(c.Store, "dynamodb:") {
		return nil, cli.Misusef("--store %s: there is nothing for migrate %s", c.Store, c.Action)
	}
	if c.Action != "up" || c.Store == "sqlite:" || c.Store == "sqlite://" { // only up makes a database
		if err := open.CheckSQLiteFile(c.Store); err != nil {
			return nil, err
		}
	}
	s, err := open.Store(ctx, c.Store, payments.Tables(), open.LeaveLacking)
	if err != nil {
		return nil, err
	}
	return s.DB.(migratable), nil
}
