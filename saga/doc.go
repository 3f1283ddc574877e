// Package saga runs a list of steps in order, and undoes the finished ones if a later one fails.
//
//	checkout, err := saga.Define(client, "checkout",
//		saga.Tx("reserve", reserve).Undo(saga.Tx("release", release)),
//		saga.Call("charge", charge).Undo(saga.Call("refund", refund)),
//		saga.Call("ship", ship),
//	)
//
//	_, err = checkout.Start(ctx, tx, scope, order)
//
// Each step is a [retryproof.Operation] named "checkout.charge" and so on. The transaction that
// ends one step starts the next, so a crash loses nothing. Retries, lookups, metrics and the console
// work as for any other operation, and sagas need no table of their own.
//
// [Sleep] makes a saga wait, [Saga.Cancel] stops and undoes it, and [OnEnd] reports how it has ended.
//
// A step whose outcome is unknown is resolved before anything is undone. If the called service has a
// barrier, such as [Participant], see [Step.AbandonAfter].
//
// Sagas have no isolation: other transactions see each step as soon as it commits. So write a
// provisional state, such as "reserved", which the last step or an undo resolves. Add and subtract
// amounts instead of overwriting them, and let each step read again what it depends on.
//
// The guide is https://github.com/retryproof/retryproof/blob/main/docs/library/sagas.md.
//
// The API is stable, except that [Saga.Restore] and a step's CallAfterRestore are experimental.
package saga
