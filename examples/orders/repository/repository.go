// Package repository is an ordinary data layer in four versions: pgx, database/sql, sqlc and GORM.
// It does not import retryproof, and each version begins its own transaction. When given the pool
// wrapper of a retryproof store, each joins the transaction in the context instead. See
// https://github.com/retryproof/retryproof/blob/main/docs/library/existing-repositories.md.
package repository

import (
	"context"
	"database/sql"
	"errors"

	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"

	queries "github.com/retryproof/retryproof/examples/orders/repository/sqlc/db"
)

//go:generate sqlc generate -f sqlc/sqlc.yaml

// Order is a row of the orders table.
type Order struct {
	ID      int64  `json:"id"`
	Account string `json:"account"`
	Item    string `json:"item"`
	Amount  int64  `json:"amount"` // price of the order, in cents
}

// ErrInsufficientFunds reports that an account's balance does not cover an order.
var ErrInsufficientFunds = errors.New("insufficient funds")

const (
	debit  = "UPDATE accounts SET balance = balance - $2 WHERE name = $1 AND balance >= $2"
	insert = "INSERT INTO orders (account, item, amount) VALUES ($1, $2, $3) RETURNING id"
)

// Beginner can begin a transaction. A pgx pool, connection or transaction implements it.
type Beginner interface {
	Begin(ctx context.Context) (pgx.Tx, error)
}

// PGX stores orders with pgx.
type PGX struct{ DB Beginner }

// Place debits the account, inserts the order and sets its ID.
func (r PGX) Place(ctx context.Context, o *Order) error {
	return pgx.BeginFunc(ctx, r.DB, func(tx pgx.Tx) error {
		tag, err := tx.Exec(ctx, debit, o.Account, o.Amount)
		if err := checkDebit(tag.RowsAffected(), err); err != nil {
			return err
		}
		return tx.QueryRow(ctx, insert, o.Account, o.Item, o.Amount).Scan(&o.ID)
	})
}

// SQL stores orders with database/sql, in PostgreSQL or SQLite.
type SQL struct{ DB *sql.DB }

// Place debits the account, inserts the order and sets its ID.
func (r SQL) Place(ctx context.Context, o *Order) error {
	tx, err := r.DB.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()

	result, err := tx.ExecContext(ctx, debit, o.Account, o.Amount)
	if err != nil {
		return err
	}
	if err := checkDebit(result.RowsAffected()); err != nil {
		return err
	}

	if err := tx.QueryRowContext(ctx, insert, o.Account, o.Item, o.Amount).Scan(&o.ID); err != nil {
		return err
	}
	return tx.Commit()
}

// SQLC stores orders with queries that sqlc generated.
type SQLC struct {
	DB      Beginner
	Queries *queries.Queries
}

// Place debits the account, inserts the order and sets its ID.
func (r SQLC) Place(ctx context.Context, o *Order) error {
	return pgx.BeginFunc(ctx, r.DB, func(tx pgx.Tx) error {
		q := r.Queries.WithTx(tx)
		err := checkDebit(q.Pay(ctx, queries.PayParams{Name: o.Account, Amount: o.Amount}))
		if err != nil {
			return err
		}

		o.ID, err = q.InsertOrder(ctx, queries.InsertOrderParams{Account: o.Account, Item: o.Item, Amount: o.Amount})
		return err
	})
}

// GORM stores orders with GORM.
type GORM struct{ DB *gorm.DB }

// Place debits the account, inserts the order and sets its ID.
func (r GORM) Place(ctx context.Context, o *Order) error {
	return r.DB.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
		result := tx.Table("accounts").
			Where("name = ? AND balance >= ?", o.Account, o.Amount).
			Update("balance", gorm.Expr("balance - ?", o.Amount))
		if err := checkDebit(result.RowsAffected, result.Error); err != nil {
			return err
		}
		return tx.Create(o).Error
	})
}

func checkDebit(rows int64, err error) error {
	if err == nil && rows == 0 {
		return ErrInsufficientFunds
	}
	return err
}
