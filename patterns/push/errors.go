package push

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// TransportError sorts the error of a request that has no answer: a connection that was never
// made carried nothing; after that nobody knows. It leaves out the URL, which can hold
// the address of a phone.
func TransportError(err error) error {
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err
	}
	var op *net.OpError
	if _, ok := errors.AsType[*net.DNSError](err); ok || errors.As(err, &op) && op.Op == "dial" {
		return core.Reject(core.CodeUnavailable, "the push provider cannot be reached", err)
	}
	return &core.Error{Outcome: core.Unknown, Code: core.CodeUnknown, Message: "the push provider did not answer", Err: err}
}

// StatusError sorts an answer that is no success. What is about the notification is
// CodeInvalid, and a provider that asks for patience CodeRateLimited: NotDone both, like a
// refusal of our account or our credentials, which somebody mends one day. After anything
// else nobody knows. said is the provider's reason, without secrets.
func StatusError(status int, header http.Header, reason string) *core.Error {
	out := &core.Error{Outcome: core.NotDone, Code: core.CodeUnavailable, Message: "the push provider answered " + strconv.Itoa(status)}
	if reason != "" {
		out.Message += ": " + reason
	}
	if seconds, err := strconv.ParseUint(header.Get("Retry-After"), 10, 31); err == nil {
		out.RetryAfter = time.Duration(seconds) * time.Second
	}
	switch {
	case status == http.StatusTooManyRequests:
		out.Code = core.CodeRateLimited
	case status == http.StatusBadRequest, status == http.StatusRequestEntityTooLarge, status == http.StatusUnprocessableEntity:
		out.Code = core.CodeInvalid
	case status == http.StatusGone:
		return gone(out)
	case status == http.StatusUnauthorized:
		out.Code = core.CodeUnauthorized
	case status < 400 || status >= 500 || status == http.StatusRequestTimeout:
		out.Outcome, out.Code = core.Unknown, core.CodeUnknown
	}
	return out
}

// GoneError is a refusal that says, in whatever words, that the address leads to nobody.
func GoneError(status int, reason string) *core.Error { return gone(StatusError(status, nil, reason)) }

func gone(e *core.Error) *core.Error {
	e.Outcome, e.Code, e.Err = core.NotDone, core.CodePermanent, ErrGone
	return e
}

// WithoutRedirects is a copy of a client, or a new one for nil, that follows no redirect: a notification
// and its credentials go to the provider and to nobody else.
func WithoutRedirects(c *http.Client) *http.Client {
	own := *cmp.Or(c, &http.Client{})
	own.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &own
}
