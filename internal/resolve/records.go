package resolve

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store"
)

// Store lists what has to be asked about.
type Store interface {
	// Due lists guards whose lease is stale (Until + Margin < Now, as TakeOver asks
	// for; a guard without a lease always is) and that are PENDING, or UNKNOWN with
	// NextAt ≤ Now, those first that have been due for longest.
	Due(ctx context.Context, d Due) ([]effect.Guard, error)
	// Evidence lists what is kept beside a guard, ordered by (At, Name); none when
	// there is no such guard.
	Evidence(ctx context.Context, id core.ID) ([]effect.Evidence, error)
}

// Due says what to list.
type Due struct {
	Now    time.Time
	Margin time.Duration
	// UnknownOnly leaves PENDING guards to their callers' repeats.
	UnknownOnly bool
	Limit       int
}

// Records are the Store of a resolver over the records of its effects.
type Records struct{ effect.Records }

var _ Store = Records{}

// In gives the Store of generic effects in a database.
func In(db store.DB) Records { return Records{effect.In(db)} }

// Due implements Store.
func (r Records) Due(ctx context.Context, d Due) ([]effect.Guard, error) {
	return r.Records.Due(ctx, d.Now, d.Limit, func(g effect.Guard) bool {
		ask := g.State == effect.Pending && !d.UnknownOnly || g.State == effect.Unknown && !g.NextAt.After(d.Now)
		return ask && clock.Stale(g.Until, d.Now, d.Margin)
	})
}
