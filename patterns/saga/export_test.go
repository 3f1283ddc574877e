package saga

import (
	"context"
	"errors"
	"slices"
)

type (
	Lease = leaseRequest
	Save  = saveRequest
)

func (r Records) Lease(ctx context.Context, l Lease) (*Record, error) { return r.lease(ctx, l) }
func (r Records) Save(ctx context.Context, s Save) (bool, error)      { return r.save(ctx, s) }

// Named returns a Lease.Check that accepts the sagas with these names.
func Named(names ...string) func(*Record) error {
	return func(rec *Record) error {
		if !slices.Contains(names, rec.Name) {
			return errors.ErrUnsupported
		}
		return nil
	}
}
