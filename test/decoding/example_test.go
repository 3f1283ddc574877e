package postgres_test

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/patterns/stream/postgres"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/totals"
	database "github.com/retryproof/retryproof/store/postgres"
)

// movement decodes a row of the ledger's postings table.
func movement(r postgres.Row) (m ledger.Change, err error) {
	if r.Table != "postings" {
		return m, stream.ErrIgnored
	}

	amount, err := strconv.ParseInt(r.Columns["amount"], 10, 64)
	at, timeErr := strconv.ParseInt(r.Columns["created_at"], 10, 64)
	m.Posting = ledger.Posting{
		Account:  r.Columns["account"],
		Currency: r.Columns["currency"],
		Amount:   amount,
		Ref:      r.Columns["ref"],
	}

	m.At = time.UnixMicro(at)
	return m, errors.Join(err, timeErr)
}

// program adapts the daily merchant totals program to replicated rows.
func program() stream.Program[totals.Total, postgres.Row] {
	p := totals.Program(func(string) *time.Location { return time.UTC })
	return stream.Program[totals.Total, postgres.Row]{
		Tables: p.Tables,
		Row: func(r postgres.Row) (totals.Total, error) {
			m, err := movement(r)
			if err != nil {
				return totals.Total{}, err
			}
			return p.Row(m)
		},
		Step: func(t totals.Total, r postgres.Row) totals.Total {
			m, _ := movement(r)
			return p.Step(t, m)
		},
	}
}

// This job computes merchant totals outside the payment service and writes them to its database.
// Create the publication first:
//
//	CREATE PUBLICATION totals FOR TABLE retryproof.postings WITH (publish = 'insert')
func Example() {
	config := postgres.Config{URL: "postgres://replicator@db/shop", Publication: "totals", Slot: "totals"}
	source, err := postgres.NewSource(config)
	if err != nil {
		log.Fatal(err)
	}

	db, err := database.Open(context.Background(), database.Config{
		URL:    config.URL,
		Tables: program().Tables.Schemas(),
	})
	if err != nil {
		log.Fatal(err)
	}

	job, err := stream.New(db, source, program(), stream.Config{Job: totals.JobName})
	if err != nil {
		log.Fatal(err)
	}

	client, err := retryproof.New(db, retryproof.Config{Service: "totals"})
	if err != nil {
		log.Fatal(err)
	}

	err = errors.Join(
		client.AddTask(retryproof.Task{Name: "totals", RunOnce: job.RunOnce, Interval: 100 * time.Millisecond}),
		client.AddTask(retryproof.Task{Name: "slot", RunOnce: config.Watch(slog.Default()), Interval: time.Minute}),
	)
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	if err := client.Run(ctx); err != nil {
		log.Print(err)
	}
	if err := job.Close(context.WithoutCancel(ctx)); err != nil { // releases the lease
		log.Print(err)
	}
}
