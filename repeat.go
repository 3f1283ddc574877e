package retryproof

import (
	"time"

	"github.com/retryproof/retryproof/internal/engine"
)

// Repeat says what follows a call whose outcome is unknown, as after a timeout or a crash. Only the
// author of an [Operation] can know what is safe, so there is no default:
//
//	Repeat: retryproof.Within(23 * time.Hour) // the provider deduplicates
//	Repeat: retryproof.UpTo(2)                // a rare copy is better than a loss
//	Repeat: retryproof.Never()                // look it up, or ask an operator
//
// A call that certainly had no effect is not a repetition; see [NoEffect]. A request keeps the rule
// of its first call, unless a later release is stricter.
type Repeat struct {
	rule   engine.Repeat
	job    bool // it gives up after its last call; see [DefineJob]
	chosen bool
	err    error
}

// Within repeats the call, with the same key, until d has passed since the first one. Use it if
// the provider deduplicates by key. Choose d somewhat below the time for which it remembers keys:
// 23 hours for Stripe, which keeps them for 24.
func Within(d time.Duration) Repeat {
	err := require(d > 0, "the argument of Within must be positive")
	return Repeat{rule: engine.Repeat{Window: d}, chosen: true, err: err}
}

// UpTo makes at most n calls that may each take effect, including the first. Use it if a rare copy
// does less harm than a loss, but many would not. Otherwise [DefineJob] is simpler. n must be at least 2.
//
// The pauses between the calls double from one minute to six hours. If the outcome of the last one is
// unknown too, the request waits for an operator.
// So that a refused connection does not count as a call, return [NoEffect] for it or, with HTTP, set
// Operation.SendsOnce.
//
// Calls whose records the database has lost count as one.
func UpTo(n int) Repeat {
	err := require(n >= 2, "the argument of UpTo must be at least 2; for a single call, use Never")
	return Repeat{rule: engine.Repeat{Calls: n}, chosen: true, err: err}
}

// Never does not repeat the call. The outcome stays unknown until Operation.Lookup, [Runner.Report]
// or an operator supplies it. Use it if a second effect would do harm, as with a payout. With
// Operation.SearchLag, a call that has certainly not arrived needs no operator.
//
// An HTTP client may still resend a request by itself. If a call succeeds after one of its requests
// got no response, the success is stored and a conflict asks an operator to check for a duplicate.
func Never() Repeat { return Repeat{chosen: true} }

// Window returns the argument of [Within], or zero for the other rules.
func (r Repeat) Window() time.Duration { return r.rule.Window }

func (r Repeat) validate() error {
	if !r.chosen {
		return invalid("Repeat is required; it decides what follows a call whose outcome is unknown. Add one of:\n" +
			"\tRepeat: retryproof.Within(23 * time.Hour), // the provider deduplicates by key for longer than that\n" +
			"\tRepeat: retryproof.UpTo(2),                // a rare copy is better than a loss\n" +
			"\tRepeat: retryproof.Never(),                // look the outcome up, or ask an operator")
	}
	return r.err
}
