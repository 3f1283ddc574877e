// Package stripe creates charges and refunds through Stripe's API, using the official stripe-go
// library. It is tested against psp/emulator and stripe-mock, and has not been run against Stripe
// itself. Set STRIPE_TEST_KEY to run its tests against Stripe's test mode.
//
// This package is experimental, and may change in any release.
//
// # Guarantees
//
//   - Each charge (create and confirm) or refund is one request with the caller's idempotency
//     key. Automatic retries in stripe-go and net/http are disabled. net/http may still retry a
//     lookup on a broken connection, which is harmless. Over HTTP/2 it also resends a refused
//     request, with the same key, and an error then describes only the resend.
//   - A decline is returned as a result with a nil error.
//   - A card that requires 3-D Secure is returned as RequiresAction, with its client secret.
//   - The message of an error response includes Stripe's request ID.
//   - Every API error is a *retrytype.Error. The outcome is NotDone only if this request
//     certainly had no effect, and Unknown otherwise.
//   - Secrets never appear in errors or in a formatted Config.
//
// # Limitations
//
//   - NotDone applies to a single attempt. An earlier unknown outcome for the same key is
//     resolved only by a replayed response or a lookup.
//   - [Client.Find] uses Stripe's search, which usually lags by under a minute and by up to an
//     hour during an outage. An empty result proves nothing.
//   - Replayed responses can be stale: a charge or refund that was first Processing is always
//     replayed as Processing. Use [Client.Retrieve] or [Client.RetrieveRefund] instead.
//   - A refund that Succeeded can fail later if the bank returns the funds.
//
// # Key expiry
//
// Stripe may delete an idempotency key 24 hours after its first use, and a later retry charges or
// refunds again. Stop retrying a safe margin before then and look up the outcome by the reference
// stored with the first request. Use [Client.Find] (eventually consistent) or [Client.List]
// (strongly consistent) for charges, and [Client.FindRefunds] for refunds.
//
// # Errors from Charge and Refund
//
//	cause                                 outcome  code
//	rejected before sending               NotDone  invalid, too-late
//	dial or DNS error                     NotDone  unavailable
//	400, 404: invalid request             NotDone  invalid, not-found
//	400: not refundable (Refund only)     NotDone  permanent
//	401, 403                              NotDone  unauthorized, forbidden
//	429: too many requests                NotDone  rate-limited
//	429: lock timeout                     Unknown  conflict
//	400: key used with other parameters   Unknown  key-reused
//	409: key in use                       Unknown  in-progress
//	timeout or dropped connection         Unknown  no-response (retry with the same key)
//	5xx                                   Unknown  unknown (retries replay it; use a lookup)
//	anything else                         Unknown  unknown
//
// key-reused and in-progress are Unknown because they show that another request used the key and
// may have charged the card. Lookup and list errors use the same codes but are always Unknown,
// because they are not evidence about the charge or refund.
//
// "Not refundable" means that the charge is already refunded, is disputed, or has less than the
// requested amount remaining. After the key expires, the cause may be an earlier attempt at the
// same refund.
//
// # Crash points
//
// The client is stateless. A crash during Charge or Refund leaves an unknown outcome. Resolve it
// by retrying with the same key within 24 hours, or with a lookup afterwards.
package stripe
