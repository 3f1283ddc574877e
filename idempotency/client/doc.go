// Package client provides an http.RoundTripper that retries requests with an idempotency key.
//
// A [Transport] generates the key, writes it to a [Journal] before the first send, and retries
// until the response is final. An intent is the application's name for one logical request, such
// as "order-42-pay"; see [WithIntent]. With [OpenFileJournal], an intent keeps its key across
// crashes and restarts.
//
// The API is stable, except that [Config].Regions and [ParseRegion] are experimental.
//
// # How responses affect the key
//
// A response is "stored" if it has the header Idempotency-Replayed: true, Idempotency-Key-Expires
// (a streamed response may send it as a trailer) or Stripe's Idempotent-Replayed: true. An intent
// is "in doubt" if an earlier send has an unknown outcome.
//
//	                                       stored     not stored   not stored, in doubt
//	202, non-final state or malformed JSON kept       kept         kept
//	other 202                              as 2xx     kept         kept
//	5xx, 409 "in-progress"                 kept       kept         kept
//	410 "result-expired"                   done       done         done
//	409 "void", or 422 "key-reused"
//	  with first_state FAILED              released   released     released
//	2xx, state FAILED, DECLINED or VOID    released   released     kept
//	2xx, state PROCESSING, PENDING,
//	  UNKNOWN or IN_PROGRESS;
//	  2xx with HTML or malformed JSON      done       kept         kept
//	other 2xx                              done       done         done
//	3xx                                    done       kept         kept
//	401, 407, 429                          released   kept         kept*
//	408, 421, 425, other 409               released   kept         kept
//	403                                    released   released     kept*
//	402, 404, 409 "state-changed",
//	  422, other 4xx                       released   released     kept
//
// A kept key is reused only under the same intent name or Idempotency-Key header. A request with
// neither gets an error with the outcome Unknown in place of the responses marked *; see [Transport].
// Its key is released after a 4xx that leaves no doubt, so that [Transport.Pending] does not list it.
//
// After a key is released, the next use of the intent generates a new one. "State" is the "state"
// member of a JSON object in the first 64 KiB of a body without Content-Encoding. Every 5xx is an
// unknown outcome, because even "unavailable" or "too-late" may leave the key claimed on the
// server. The JavaScript client keeps and releases keys by the same table.
//
// Within one call, the transport retries after network errors, a 202 that is not stored, a
// non-final state, malformed JSON, 408, 425, 429, 5xx except 511, 409 "in-progress", and a 409 that
// has Retry-After but no error code.
package client
