package push

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/retrytype"
)

// TransportError classifies the error of a request that got no response. DNS and dial errors get
// the outcome NotDone, because nothing was sent; all others get Unknown. It removes the URL, which
// may contain a device address.
func TransportError(err error) error {
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err
	}

	var op *net.OpError
	if _, ok := errors.AsType[*net.DNSError](err); ok || errors.As(err, &op) && op.Op == "dial" {
		return retrytype.Reject(retrytype.CodeUnavailable, "the push provider cannot be reached", err)
	}

	return &retrytype.Error{
		Outcome: retrytype.Unknown,
		Code:    retrytype.CodeUnknown,
		Message: "no response from the push provider",
		Err:     err,
	}
}

// StatusError classifies an unsuccessful HTTP response. A 4xx status other than 408 has the outcome
// NotDone (not sent): CodeInvalid for a bad notification, CodeRateLimited for 429, [ErrGone] for
// 410, and a retryable code for account or credential problems, which an operator can fix. Any
// other status is Unknown. The reason comes from the provider and must not contain secrets.
func StatusError(status int, header http.Header, reason string) *retrytype.Error {
	out := &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeUnavailable,
		Message: "the push provider returned status " + strconv.Itoa(status),
	}
	if reason != "" {
		out.Message += ": " + reason
	}
	if seconds, err := strconv.ParseUint(header.Get("Retry-After"), 10, 31); err == nil {
		out.RetryAfter = time.Duration(seconds) * time.Second
	}

	switch {
	case status == http.StatusTooManyRequests:
		out.Code = retrytype.CodeRateLimited
	case status == http.StatusBadRequest,
		status == http.StatusRequestEntityTooLarge,
		status == http.StatusUnprocessableEntity:
		out.Code = retrytype.CodeInvalid
	case status == http.StatusGone:
		return gone(out)
	case status == http.StatusUnauthorized:
		out.Code = retrytype.CodeUnauthorized
	case status < 400 || status >= 500 || status == http.StatusRequestTimeout:
		out.Outcome, out.Code = retrytype.Unknown, retrytype.CodeUnknown
	}
	return out
}

// GoneError returns the error for a provider-specific response that marks a device address as no
// longer valid. The error has the outcome NotDone and CodePermanent, and wraps [ErrGone].
func GoneError(status int, reason string) *retrytype.Error {
	return gone(StatusError(status, nil, reason))
}

func gone(e *retrytype.Error) *retrytype.Error {
	e.Outcome, e.Code, e.Err = retrytype.NotDone, retrytype.CodePermanent, ErrGone
	return e
}

// WithoutRedirects returns a copy of c that does not follow redirects, so that notifications and
// credentials reach only the provider. If c is nil, it uses a shared connection pool.
func WithoutRedirects(c *http.Client) *http.Client {
	client := *cmp.Or(c, defaultClient)
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &client
}

// defaultClient keeps enough idle connections for concurrent sends; net/http's default is only two
// per host.
var defaultClient = &http.Client{Transport: httppool.DropIdleOnTimeout(defaultTransport)}

var defaultTransport = httppool.NewTransport(256)
