package retryproof

import (
	"cmp"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Info describes how [Once] or [Runner.Do] handled a request, such as whether the result was a
// replay. Obtain it with [WithInfo].
type Info struct {
	// ID identifies the request in logs and operator tools.
	ID retrytype.ID

	// State and Fingerprint describe the first request that used the idempotency key, even if the
	// current request fails with [retrytype.CodeKeyReused]. After other errors they may be empty.
	State       retrytype.State
	Fingerprint retrytype.Fingerprint

	// Replayed reports that the result was read from storage rather than produced by this call.
	Replayed bool

	// ExpiresAt is the earliest time at which the stored result may be deleted, unless an operator
	// erases it.
	ExpiresAt time.Time
}

// OnceOption configures one call of [Once].
type OnceOption interface{ core.OnceOption }

// DoOption configures one call of [Runner.Do].
type DoOption interface{ core.DoOption }

// Option configures one call of either [Once] or [Runner.Do].
type Option interface {
	OnceOption
	DoOption
}

// infoOf returns the destination of [WithInfo], or a new Info if there is none.
func infoOf(options core.Options) *Info {
	info, _ := options.Info.(*Info)
	return cmp.Or(info, new(Info))
}

// The isolation levels for [WithIsolation].
const (
	RepeatableRead = store.RepeatableRead
	Serializable   = store.Serializable
)

// WithIsolation raises the isolation level of the transaction to at least level. The default is the
// database connection's level, which cannot be lowered.
func WithIsolation(level store.Isolation) OnceOption {
	return core.Option(func(o *core.Options) { o.Isolation = int(level) })
}

// WithInfo makes [Once] or [Runner.Do] store the request's ID, state and replay status in *info
// before it returns, whether or not it succeeds.
func WithInfo(info *Info) Option {
	return core.Option(func(o *core.Options) { o.Info = info })
}

// WithWait makes a duplicate request wait up to d for the attempt that is already running with its
// idempotency key, instead of failing immediately with [retrytype.CodeInProgress].
func WithWait(d time.Duration) Option {
	return core.Option(func(o *core.Options) { o.Wait = d })
}

// WithArrival counts the operation's timeout from t, the time at which a trusted load balancer
// received the request. A request that was queued for longer than the timeout fails with
// [retrytype.CodeTooLate].
func WithArrival(t time.Time) DoOption {
	return core.Option(func(o *core.Options) { o.Arrived = t })
}
