package client

import (
	"context"
	"fmt"
	"net"
	"net/http/httptrace"
	"sync"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// The error of a call describes its last send, and SDKs send again by themselves. A provider that
// charges, drops the connection and then refuses the next one looks like a provider that did nothing.

// sends describes the HTTP tries of one call. An SDK may drop the context or use another protocol,
// so a try that was seen is evidence, but seeing none is not.
type sends struct {
	tries     int // includes failed connections
	written   int // requests that have left the process
	responses int // responses to those requests
	earlier   int // requests that were written before the latest try

	// overtaken reports that a request was written while an earlier one had no response.
	overtaken bool

	// What the operation declares.
	once   bool
	repeat Repeat
}

// watchSends returns a context that counts its HTTP tries, and a function that returns them.
func watchSends(ctx context.Context) (context.Context, func() sends) {
	var mu sync.Mutex
	var s sends

	trace := &httptrace.ClientTrace{
		GetConn: func(string) {
			mu.Lock()
			defer mu.Unlock()
			s.tries++
			s.earlier = s.written
		},
		WroteHeaders: func() {
			mu.Lock()
			defer mu.Unlock()
			s.overtaken = s.overtaken || s.lacksResponse()
			s.earlier = s.written
			s.written++
		},
		GotFirstResponseByte: func() {
			mu.Lock()
			defer mu.Unlock()
			s.responses++
		},
	}
	return httptrace.WithClientTrace(ctx, trace), func() sends {
		mu.Lock()
		defer mu.Unlock()
		return s
	}
}

func (s sends) lacksResponse() bool { return s.responses < s.written }

// seenInDoubt reports whether the call has written an HTTP request that may have taken effect,
// whatever the last response says. That is a request without a response or, unless the operation
// declares SendsOnce, any request before the last try.
func (s sends) seenInDoubt() bool {
	// This counts even with SendsOnce, because net/http itself resends some requests.
	if s.lacksResponse() {
		return true
	}
	return s.earlier > 0 && !s.once
}

// mayHideResend reports whether to assume that the SDK may have resent a request unobserved. That is
// possible if no HTTP try was seen at all, and the operation does not declare SendsOnce. The
// assumption makes the outcome unknown, so it is made only with a Repeat of Within, where repeating
// the call reveals the outcome.
func (s sends) mayHideResend() bool {
	return s.tries == 0 && !s.once && s.repeat.Window() > 0
}

// callError returns the error of a call as a whole, given err from its last HTTP request. A
// NoEffect becomes an unknown outcome if the SDK may have sent an earlier request that took effect.
// Conversely, a failure to connect becomes a NoEffect if nothing was written and the operation
// declares SendsOnce.
func (s sends) callError(err error) error {
	noEffect, ok := core.Stated[*core.NoEffect](err)
	if !ok {
		neverConnected := s.tries > 0 && s.written == 0 && isDialError(err)
		if neverConnected && s.once {
			return NoEffect(err)
		}
		return err
	}

	if !s.seenInDoubt() && !s.mayHideResend() {
		return err
	}

	// The scheduler still needs the code and the delay of a rate limit.
	return &retrytype.Error{
		Code:    retrytype.CodeOf(noEffect),
		Message: "the last send was rejected",
		Err:     fmt.Errorf("%w: %w", engine.ErrResent, noEffect.Err),
	}
}

// qualify notes in f whether an SDK's own retries cast doubt on the outcome of a call: a success
// may have taken effect twice, and a failure may describe only the last request. err is the call's
// error, and failure is the Failure in err, or nil.
func (s sends) qualify(f *engine.Finding, err error, failure *Failure) {
	if err == nil {
		f.MayBeDoubled = s.repeat == Never() && s.overtaken && s.lacksResponse()
		return
	}

	if failure == nil {
		return
	}
	if failure.Conclusive {
		f.CoversEarlierCalls = true
		return
	}

	// A failure such as 409 may be the provider's objection to the resend of a request that has succeeded.
	f.Resent = s.seenInDoubt()
	f.MayBeResent = s.mayHideResend() && failure.Reference == ""
	if doubted, ok := core.Stated[*core.MayBeResent](err); ok {
		f.Vague = doubted.Vague
	}
}

func isDialError(err error) bool {
	op, ok := core.Stated[*net.OpError](err)
	return ok && op.Op == "dial"
}
