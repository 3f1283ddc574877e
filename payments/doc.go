// Package payments is the core of a payment service built on the public API of package retryproof:
// its state, the operations that move money, and their events. The same code runs in production and
// in the simulator; only [Deps] differs.
//
// Packages httpapi, repair and totals are built on this one, and package app assembles the four.
//
// A payment takes these steps:
//
//  1. POST /payments claims the idempotency key and records the payment as PENDING.
//  2. The "charge" operation calls the card processor with a key derived from the payment ID.
//  3. One transaction marks the payment SUCCEEDED, posts its ledger entry and writes its event
//     to the transactional outbox.
//  4. A relay publishes the event to the queue.
//  5. The "merchant-credit" subscription credits the merchant and records a notification, once
//     per event, and then sends the notification.
//
// If the processor's response is lost, the payment is UNKNOWN until recovery, a webhook, a
// reconciliation or an operator provides evidence. Refunds take the same steps.
//
// Guarantees: each payment has at most one charge, one credit and one visible notification,
// despite retries, lost or delayed messages and crashes. Once the faults stop, a SUCCEEDED payment
// has exactly one of each.
//
// Delivery is at least once: charges, events and notifications may be sent again with the same ID,
// and the receiver deduplicates them.
//
// https://github.com/retryproof/retryproof/blob/main/docs/ARCHITECTURE.md#what-a-failure-leaves
// lists the crash points and the state that each leaves.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package payments
