package recipes

// This recipe debits a busy account once for each batch of events, instead of once for each event. See
// https://github.com/retryproof/retryproof/blob/main/docs/library/throughput.md.

import (
	"context"
	"database/sql"
	"encoding/json"
	"maps"
	"slices"

	"github.com/retryproof/retryproof"
)

// Click is the body of the event "ad.clicked".
type Click struct {
	Account string `json:"account"`
	Cents   int64  `json:"cents"`
}

// SubscribeToClicks makes client.Run debit each click once.
func SubscribeToClicks(client *retryproof.Client[*sql.Tx]) error {
	return client.SubscribeBatch("debit", DebitClicks, retryproof.SubscriptionConfig{
		Types:     []string{"ad.clicked"},
		BatchSize: 500,
	})
}

// DebitClicks adds the cost of each click to its account's row.
func DebitClicks(ctx context.Context, tx *sql.Tx, batch []retryproof.Message) error {
	cents := map[string]int64{}
	for _, m := range batch {
		var click Click
		if err := json.Unmarshal(m.Body, &click); err != nil {
			return &retryproof.Failure{Message: "malformed click: " + err.Error()}
		}
		cents[click.Account] += click.Cents
	}

	// Every batch locks its rows in the same order, so no two can deadlock.
	for _, account := range slices.Sorted(maps.Keys(cents)) {
		_, err := tx.ExecContext(ctx, `INSERT INTO spend (account, cents) VALUES ($1, $2)
			ON CONFLICT (account) DO UPDATE SET cents = spend.cents + excluded.cents`, account, cents[account])
		if err != nil {
			return err
		}
	}
	return nil
}
