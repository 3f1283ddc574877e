package payments

import (
	"context"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store"
)

// fence returns the database wrapper that rejects writes for a merchant whose home is another
// Region. A merchant that has no home yet is assigned to this Region.
func (s *System) fence() region.Fence {
	here := s.deps.Region
	return region.Fence{
		DB:    s.deps.DB,
		Here:  here,
		Homes: region.Homes{Regions: []string{here}},
	}
}

// fencedDB returns the database that payment and refund operations write to. With Deps.Region, it
// rejects a request's writes if the merchant's home Region, the only one that may accept its
// payments, has changed meanwhile. Recovery then finishes the operation.
func (s *System) fencedDB() store.DB {
	if s.deps.Region == "" {
		return s.deps.DB
	}
	return s.fence()
}

// Home returns a merchant's home Region. A merchant that has none yet is assigned to Deps.Region.
func (s *System) Home(ctx context.Context, merchant string) (string, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	return s.fence().Home(ctx, merchant)
}
