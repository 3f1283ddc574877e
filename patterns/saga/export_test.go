package saga

import "context"

type (
	Lease = leaseRequest
	Save  = saveRequest
)

func (r Records) Lease(ctx context.Context, l Lease) (*Record, error) { return r.lease(ctx, l) }
func (r Records) Save(ctx context.Context, s Save) (bool, error)      { return r.save(ctx, s) }
