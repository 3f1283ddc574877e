package main

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
)

// oldestBackup is the age of the oldest backup that the shop would restore.
const oldestBackup = 48 * time.Hour

// metadata is sent with every call. It is enough to start the checkout again.
func metadata(ctx context.Context, key string, order Order) map[string]string {
	step, _ := retryproof.AttemptFromContext(ctx)
	return map[string]string{
		"key":      key,
		"customer": step.Scope.Caller,
		"checkout": string(step.Scope.Key),
		"item":     order.Item,
		"cents":    strconv.FormatInt(order.Cents, 10),
		"card":     order.Card,
		"address":  order.Address,
		"email":    order.Email,
		"ship_at":  order.ShipAt.Format(time.RFC3339Nano),
	}
}

// received is a provider's record of a call.
type received struct {
	at       time.Time
	metadata map[string]string
}

// check rebuilds the checkouts that the providers have and the database has lost.
func (s *shop) check(ctx context.Context, _ bool) error {
	since := time.Now().Add(-oldestBackup)
	payments, err := s.cards.receivedSince(ctx, since)
	if err != nil {
		return err
	}
	parcels, err := s.carrier.receivedSince(ctx, since)
	if err != nil {
		return err
	}

	calls := slices.Concat(payments, parcels)
	slices.SortFunc(calls, func(a, b received) int { return a.at.Compare(b.at) })
	for _, c := range calls {
		if err := s.restore(ctx, c.metadata, c.at); err != nil {
			return err
		}
	}
	return nil
}

// restore rebuilds the checkout that made a call, if the database has lost it. m is the result of
// [metadata] as the provider has stored it, and at is when the provider received the call.
func (s *shop) restore(ctx context.Context, m map[string]string, at time.Time) error {
	if m["checkout"] == "" {
		return nil // another application shares the account
	}
	cents, err := strconv.ParseInt(m["cents"], 10, 64)
	if err != nil {
		return err
	}

	scope := retryproof.Scope{Caller: m["customer"], Key: retryproof.Key(m["checkout"])}
	cart := Cart{Item: m["item"], Cents: cents, Card: m["card"], Address: m["address"], Email: m["email"]}
	cart.ShipAt, err = time.Parse(time.RFC3339, m["ship_at"])
	if err != nil {
		return err
	}
	_, err = s.checkout.Restore(ctx, scope, Order{Cart: cart}, m["key"], at)
	return err
}
