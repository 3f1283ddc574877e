package payout

import (
	"cmp"
	"context"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store/postgres"
)

// Queue returns the name of the engine's queue or stream.
func Queue() string { return cmp.Or(os.Getenv("QUEUE"), "payouts") }

// Connect opens the database at DATABASE_URL.
func Connect(ctx context.Context) *pgxpool.Pool {
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	Check(err)
	return pool
}

// Open creates the tables, and defines the operation for the bank at BANK_URL.
func Open(ctx context.Context, pool *pgxpool.Pool) (*retryproof.Client[pgx.Tx], *Runner) {
	_, err := pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS paid (payout text, transfer text)")
	Check(err)
	_, err = pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS unpaid (payout text)")
	Check(err)
	db, err := postgres.New(ctx, pool, postgres.Config{Migrate: true})
	Check(err)
	client, err := retryproof.New(db, retryproof.Config{Service: "payouts"})
	Check(err)

	pay, err := define(client, bank{
		url:  cmp.Or(os.Getenv("BANK_URL"), "http://127.0.0.1:8091"),
		http: newNoResendClient(),
	})
	Check(err)
	return client, pay
}

// FromArgs returns the payouts that the command line lists as ID=CENTS. All of them go to Ann.
func FromArgs() []Payout {
	var payouts []Payout
	for _, arg := range os.Args[1:] {
		id, amount, _ := strings.Cut(arg, "=")
		cents, err := strconv.ParseInt(amount, 10, 64)
		Check(err)
		payouts = append(payouts, Payout{ID: id, Payee: "ann", Cents: cents})
	}
	return payouts
}

// Check ends the program if err is not nil.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
