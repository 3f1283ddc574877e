package httpx

import "context"

type rejectionKey struct{}

// WithRejection makes a route of package idempotency respond with err and run nothing. An adapter uses
// it for its own errors, so that they get the format of the route's other errors.
func WithRejection(ctx context.Context, err error) context.Context {
	return context.WithValue(ctx, rejectionKey{}, err)
}

// Rejection returns the error that was passed to [WithRejection], or nil.
func Rejection(ctx context.Context) error {
	err, _ := ctx.Value(rejectionKey{}).(error)
	return err
}
