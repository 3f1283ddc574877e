// Package deadline measures request deadlines from the time of arrival, sheds requests that were
// queued for too long, and checks that there is still time to start a side effect. It works with
// any net/http server.
//
// It prevents this failure: a request waits in a queue, the client times out and starts over with
// a new idempotency key, and then the first request also runs. If the deadline starts at arrival
// instead of when a handler picks the request up, and [CheckTimeouts] passes, then by the time the
// client gives up the request has either claimed its key or never will.
//
// Guarantees:
//   - The arrival time is never later than the accept time. A header can shorten a lease but
//     cannot extend it.
//   - Only timestamps from trusted proxies are used, based on the peer address. Others are ignored
//     and reported.
//   - A [Gate] rejects a request before the handler runs, and the response states this.
//   - [Allow] permits no side effect after the budget expires.
//
// Limitations:
//   - A proxy whose clock is ahead makes requests look newer. [CheckTimeouts] therefore takes the
//     maximum clock offset as a parameter.
//   - Time spent before the timestamp is not measured: the network path to the proxy and, without
//     a timestamp, the proxy's queue and slow request headers.
//   - A request that was already sent may still complete after its budget expires.
//
// The package keeps no state, so a crash needs no recovery. Each retry gets a new timestamp; only
// the idempotency key links it to the original.
//
// Like the API for driver authors, this package may change in a minor release.
//
// # Choosing the arrival time
//
//	Timestamp                       Arrival time    Observation
//	none, from a trusted proxy      accept time     "missing"
//	from an untrusted peer          accept time     "untrusted"
//	cannot be parsed                value ignored   "malformed"
//	up to ClockSkew after accept    accept time     "ahead"
//	later than that                 accept time     "future"
//	up to MaxAge before accept      timestamp       "used"
//	older than that                 timestamp       "old"
//
// If a request has several timestamps, the earliest valid one is used, so a client that adds its
// own can only make its request older. An X-Amzn-Trace-Id line is a single value, and its Self
// field takes precedence.
//
// A timestamp older than MaxAge is still used, so the request is rejected as too late. It is
// reported separately because the usual cause is a wrong proxy clock, or a configured header that
// the client sets instead of the proxy.
//
// # Supported proxies
//
// AWS Application Load Balancers set X-Amzn-Trace-Id; see [HeaderTraceID]. nginx, Apache, HAProxy,
// F5, Heroku, Render and Envoy (with %START_TIME%) can set X-Request-Start; see
// [ParseRequestStart]. Envoy's x-envoy-expected-rq-timeout-ms is a duration and cannot serve as a
// timestamp.
package deadline
