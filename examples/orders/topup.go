package orders

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// TopUp is a request to charge an account's card and add the amount to its balance.
type TopUp struct {
	Account string `json:"account"`
	Amount  int64  `json:"amount"` // amount to charge and credit, in cents
}

// Receipt is the result of topping up an account by card: the charge's ID and the new balance.
type Receipt struct {
	Charge  string `json:"charge"`
	Balance int64  `json:"balance"` // account balance after the top-up, in cents
}

type topUpRunner = retryproof.Runner[pgx.Tx, TopUp, Charge, Receipt]

func defineTopUp(client *retryproof.Client[pgx.Tx], cards Cards) (*topUpRunner, error) {
	return retryproof.Define(client, "top-up", retryproof.Operation[pgx.Tx, TopUp, Charge, Receipt]{
		Call:     cards.Charge,
		RetryFor: 23 * time.Hour, // the processor deduplicates for 24 hours
		Lookup:   cards.Find,
		Commit: func(ctx context.Context, tx pgx.Tx, in TopUp, charge Charge) (Receipt, error) {
			balance, err := credit(ctx, tx, in.Account, in.Amount)
			return Receipt{Charge: charge.ID, Balance: balance}, err
		},
	})
}

const maxTopUp = 1_000_000 // largest top-up, in cents

var topUpRoute = idempotency.Route[TopUp, Receipt]{
	Decode: func(_ *http.Request, scope retrytype.Scope, body []byte) (TopUp, error) {
		var in TopUp
		if err := json.Unmarshal(body, &in); err != nil || in.Amount <= 0 || in.Amount > maxTopUp {
			return in, retrytype.Reject(retrytype.CodeInvalid, "amount must be 1 to 1000000 cents", err)
		}
		in.Account = scope.Caller
		return in, nil
	},
}
