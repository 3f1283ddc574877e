// Package emulator implements a fake card processor for tests and demos. It serves the subset of
// Stripe's HTTP API that card payments need, and works with an unmodified Stripe client: creating,
// confirming, canceling, retrieving, listing and searching PaymentIntents, refunds, listing
// disputes, retrieving the account, and signed webhooks.
// It follows Stripe's documentation and has not been compared with the live API.
//
// The Go API of the payment service has no stability promise, and may change in any release.
//
// # Guarantees
//
//   - A request runs at most once per idempotency key until the key expires. The first response
//     is stored, including declines and 500s, and retries receive the same bytes. Reusing a key
//     with different parameters or another endpoint returns 400. A concurrent retry returns 409.
//     Validation errors and 429s are not stored.
//   - A key expires [Config].KeyRetention after its first use; expiry is checked on read. A later
//     retry is a new request and charges the card again.
//   - Charges and refunds never expire. They can always be retrieved, searched for or listed.
//   - The refunds of a charge, excluding failed ones, never total more than the charge.
//   - Lists are strongly consistent and totally ordered, newest first.
//   - Webhooks are delivered at least once: they are retried until the receiver returns 2xx.
//   - With a [Journal], every executed request survives a crash, even if its response was lost.
//
// # Limitations
//
//   - Other Stripe endpoints and parameters are rejected.
//   - Only some of Stripe's test cards exist; they behave as named. A challenge has no web page:
//     end it with [Core.CompleteChallenge].
//   - A charge has at most one dispute, and there are no fees. Any ID that starts with cus_ is a
//     customer, and cus_m1_ann has the metadata merchant_id=m1. No receipts are sent.
//   - Webhooks may be duplicated or reordered.
//   - Search results may be stale; see [Config].SearchLag.
//   - A successful refund can fail later ([FailLater]), as with Stripe's test card
//     4000000000005126.
//   - Faults, request counts and request IDs are not persisted. IDs restart at req_1.
//
// # Crash points
//
//   - Before the journal write: nothing has changed and the key is unused.
//   - Between the journal write and the response: the change is durable, a retry receives the
//     stored response, and the webhooks are pending.
//   - Between delivering a webhook and recording the delivery: the webhook is sent again.
//
// # Usage
//
// [Core] is deterministic: it uses an injected clock, derives IDs from keys, starts no goroutines
// and holds no lock while waiting. Call it in process with [Core.Client] or over HTTP with
// [NewHandler]. Call [Core.RunOnce] periodically to deliver webhooks.
//
// Sources: Stripe's API reference on idempotent requests, errors, PaymentIntents,
// refunds, pagination, search ("data freshness"), webhook events and signatures.
package emulator
