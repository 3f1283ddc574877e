package core

import "context"

type transactionKey struct{}

// MarkTransaction returns a copy of ctx that is marked as inside a database transaction, so that
// retryproof.CheckExternalCall can reject external calls made with it.
func MarkTransaction(ctx context.Context) context.Context {
	return context.WithValue(ctx, transactionKey{}, true)
}

// InTransaction reports whether [MarkTransaction] has marked ctx, or one of its parents, as being
// inside a database transaction.
func InTransaction(ctx context.Context) bool {
	return ctx.Value(transactionKey{}) != nil
}
