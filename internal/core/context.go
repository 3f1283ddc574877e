package core

import "context"

type transactionKey struct{}

// MarkTransaction returns a context for code that runs inside a database transaction.
func MarkTransaction(ctx context.Context) context.Context {
	return context.WithValue(ctx, transactionKey{}, true)
}

// InTransaction reports whether ctx derives from a context returned by MarkTransaction.
func InTransaction(ctx context.Context) bool {
	return ctx.Value(transactionKey{}) != nil
}
