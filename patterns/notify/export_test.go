package notify

import (
	"context"
	"time"
)

type (
	ClaimParams = claimParams
	Failure     = failure
)

func (r Records) Claim(ctx context.Context, c ClaimParams) ([]Record, error) { return r.claim(ctx, c) }
func (r Records) Fail(ctx context.Context, f Failure) (bool, error)          { return r.fail(ctx, f) }

func (r Records) MarkSent(ctx context.Context, k Key, now time.Time) (bool, error) {
	return r.markSent(ctx, k, now)
}
