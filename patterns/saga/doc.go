// Package saga runs a sequence of steps across several services, each with its own commit, and
// compensates them if a step fails.
//
// A [Runner] calls each step's action and, if necessary, its compensation. Every call has an
// idempotency key derived from the saga's ID: id.Sub(step) for an action and id.Sub("cancel", name)
// for a compensation, prefixed with the database's ID. IDs cannot contain ':' and no step can be
// named "cancel", so keys never collide. Calls are logged before they are made, and after a crash
// any process can resume from the log with the same keys.
//
// Guarantees:
//   - A call is retried with the same key until it succeeds or, for an action, a rejection or
//     [Step.MaxAttempts] starts compensation. Persistent failures alert an operator.
//   - One process at a time advances a saga. Every write is conditional on the lease token and the
//     version, so a runner that lost its lease changes nothing.
//   - A saga is COMPLETED only when every action is DONE, and COMPENSATED only when every required
//     compensation is DONE.
//   - Compensation covers every started action in reverse order, including rejected actions and
//     those with an unknown outcome.
//
// The last rule exists because a rejection describes only one attempt. An earlier attempt may have
// succeeded, a previous owner's request may still be in flight, or a step may report failure after
// a local rollback although its external call succeeded. An unnecessary compensation costs one
// call; a missing one loses money. The rule is safe if compensations follow the contract of
// [Step.Cancel], which [Participant] implements.
//
// Limitations: a call may be made more than once, and a saga never finishes if a participant never
// responds. Sagas have no isolation, so other readers see the steps of a saga that is not
// [State.Final]. The usual countermeasures are:
//   - Semantic locks: a step writes HELD instead of SOLD, and the last step or the compensation
//     resolves it. Readers treat HELD as provisional.
//   - Commutative updates: add and subtract amounts instead of overwriting them, so that other
//     sagas can run between a step and its compensation.
//   - Rereading: each step rereads the values that it depends on in its own transaction.
//
// Crash points:
//   - Before Start commits: nothing is stored; retry Start with the same ID.
//   - After acquiring the lease: it expires and another runner continues.
//   - After logging a call: the entry is STARTED; the next runner retries with the same key.
//   - After logging an outcome: the next runner continues with the following step.
//   - A call panics: the outcome is UNKNOWN and the process survives. runtime.Goexit and panics in
//     the store, Alert or an observer are not intercepted.
//   - A COMMIT is not acknowledged: the runner retries the write and reads it back before making
//     another call. If that fails, it stops.
package saga
