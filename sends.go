package retryproof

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

// sends counts the HTTP requests of one call. An SDK may drop the context, so a request that it
// sees is evidence, but seeing none is not.
type sends struct {
	mu          sync.Mutex
	written     int  // requests that have left the process
	answered    int  // those that got a response
	lastWritten bool // the latest try has written its request
}

func (s *sends) watch(ctx context.Context) context.Context {
	note := func(change func()) {
		s.mu.Lock()
		defer s.mu.Unlock()
		change()
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:              func(string) { note(func() { s.lastWritten = false }) },
		WroteHeaders:         func() { note(func() { s.written, s.lastWritten = s.written+1, true }) },
		GotFirstResponseByte: func() { note(func() { s.answered++ }) },
	})
}

// judge returns the error of a call as a whole, given that of its last send.
func (s *sends) judge(err error, sendsOnce bool, repeat Repeat) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	// A resend may get a 409 because the first send is running or has succeeded.
	failure, failed := core.Stated[*Failure](err)
	mayObjectToResend := failed && failure.Reference == "" && !failure.Conclusive
	if mayObjectToResend && s.answered < s.written {
		return fmt.Errorf("%w: the last send failed with: %s", engine.ErrResent, failure.Error())
	}

	refusal, refused := core.Stated[*core.NoEffect](err)
	if !refused {
		// The only send could not connect, so nothing has reached the provider.
		if sendsOnce && s.written == 0 && isDialError(err) {
			return NoEffect(err)
		}
		return err
	}

	// The refusal covers the whole call only if no earlier send can have taken effect. Seeing none is
	// not proof, so with Within, where repeating the call is safe, it takes SendsOnce.
	earlier := s.written
	if s.lastWritten {
		earlier--
	}
	switch {
	case s.answered < s.written: // net/http itself resends some requests after a broken connection
	case sendsOnce:
		return err
	case earlier == 0 && repeat.Window() == 0:
		return err
	}

	// The scheduler still needs the code and the delay of a rate limit.
	return &retrytype.Error{
		Code:    retrytype.CodeOf(refusal),
		Message: "the last send was refused",
		Err:     fmt.Errorf("%w: %w", engine.ErrResent, refusal.Err),
	}
}

func isDialError(err error) bool {
	op, ok := core.Stated[*net.OpError](err)
	return ok && op.Op == "dial"
}
