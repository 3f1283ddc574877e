// Command card is a service that asks somebody else: a card processor, at CARDS.
package main

import (
	"context"
	"errors"
	"net/http"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/examples/orders"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store/postgres"
)

func main() {
	ctx := orders.Context()
	pool, err := pgxpool.New(ctx, orders.Setting("DATABASE_URL", "")) // the service's own
	orders.Must(err)
	_, err = pool.Exec(ctx, orders.Schema)
	orders.Must(err)
	shop := &shop{pool, orders.Cards(orders.Setting("CARDS", "http://127.0.0.1:9090"))}

	store, err := postgres.New(ctx, pool, postgres.Config{Tables: idempotency.Tables(), Migrate: true})
	orders.Must(err)
	keys, err := idempotency.New(store, idempotency.Config{Caller: orders.Caller, Ask: shop.ask,
		Effect: effect.Config{Rerun: effect.RerunAlways}}) // the processor takes a second charge of one name for the first
	orders.Must(err)
	go keys.Run(ctx, nil) // no events here

	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Handler(http.HandlerFunc(shop.pay)))
	orders.Serve(ctx, mux)
}

type shop struct {
	db    *pgxpool.Pool
	cards orders.Cards
}

func (s *shop) pay(w http.ResponseWriter, r *http.Request) {
	order, err := orders.Read(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest) // nothing was done: the key is free
		return
	}
	charge := effect.FromContext(r.Context()).Key("charge") // the same whenever this order is tried
	err = s.cards.Charge(r.Context(), charge, order.Amount)
	if err == nil {
		err = s.paid(r.Context(), charge, order.Amount)
	}
	switch {
	case errors.Is(err, orders.ErrDeclined):
		w.WriteHeader(http.StatusPaymentRequired) // final: repeats hear it, too
	case err != nil:
		w.WriteHeader(http.StatusBadGateway) // nobody knows: ask finds out
	default:
		w.WriteHeader(http.StatusCreated)
	}
}

// ask says what became of an order that nobody knows the outcome of.
func (s *shop) ask(ctx context.Context, g effect.Guard) (effect.Finish, error) {
	charge := g.Key("charge")
	amount, err := s.cards.Find(ctx, charge)
	if errors.Is(err, orders.ErrDeclined) {
		return effect.Finish{State: effect.Failed}, nil
	}
	if err == nil {
		err = s.paid(ctx, charge, amount)
	}
	return effect.Finish{State: effect.Succeeded}, err // an error: not known yet
}

// paid may be called twice for a charge.
func (s *shop) paid(ctx context.Context, charge string, amount int64) error {
	_, err := s.db.Exec(ctx, "INSERT INTO payments VALUES ($1, $2) ON CONFLICT DO NOTHING", charge, amount)
	return err
}
