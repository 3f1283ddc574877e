package retryproof_test

import (
	"context"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// These tests check that what is known about a call is neither lost nor invented.

func TestOperation_StoreErrorFromCallDoesNotFreeKey(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	u := newTopUp(a, neverRepeat)
	a.db.on("transact", func(func() error) error { return store.Unavailable(errBoom) })
	u.call = func() error { // the card has been charged; now log it
		return a.Transact(a.Context(), func(context.Context, store.DB) error { return nil })
	}

	equal(t, "outcome", retryproof.OutcomeOf(u.do()), retryproof.Unknown)
	_ = u.do()
	equal(t, "calls", len(u.keys), 1)
}
