// Package retryproof makes retries safe with idempotency keys, recoverable external calls, and a
// transactional outbox and inbox, all in the application's own database.
//
// Create one [Client] with [New] and start [Client.Run]. There is one way to do each job:
//
//   - An HTTP handler that writes to the database: package idempotency.
//   - Any other function that writes to the database, such as a scheduled job: [Once].
//   - A call to an external service: [Define] an [Operation] and call [Runner.Do].
//   - Sending events: [Client.Publish].
//   - Handling events: [Client.Subscribe].
//   - Inspecting and repairing all of these: package admin.
//
// # Guarantees
//
// A key, the application's writes, its events and the stored result commit in one transaction. A
// crash before the commit leaves nothing, and a retry runs normally. After the commit, a retry
// receives the stored result. A nil error means that the result is committed or, if [Once] joined
// an outer transaction, will commit with it.
//
// An external call cannot be rolled back, so its input is committed first. After a crash or timeout
// its outcome is unknown until there is evidence: a repeated call with the same key, a lookup, a
// webhook or an operator's decision.
//
// Package [retrytype] declares the errors, keys and IDs. Every error has a [retrytype.Outcome].
// If [retrytype.OutcomeOf] returns [retrytype.Unknown], retry with the same key.
//
// # Stored values
//
// Inputs and results are stored as JSON, up to 16 MiB or the database's limit. A []byte is stored
// unchanged, and a type that implements both [encoding.BinaryMarshaler] and
// [encoding.BinaryUnmarshaler] encodes itself. A struct with an unexported field is rejected unless
// the field is tagged `json:"-"`, because it would be lost on replay. A number in a field of type
// any is decoded as a json.Number. JSON replaces invalid UTF-8, so keep binary data in a []byte.
//
// A process never acts on a stored value that its type cannot hold completely. It reports the field
// and leaves the record to a release that can read it. Dropping a zero value, or a pointer to one,
// counts as no loss. To replace a field, add another, and go on reading the old one while stored
// values use it.
//
// An input is fingerprinted by its non-zero fields, in any order, unless it implements
// [Fingerprinter]. Adding a field therefore does not turn a retry into a different request.
package retryproof
