package httppool

import (
	"context"
	"errors"
	"net/http"
)

// DropIdleOnTimeout returns a transport that closes the idle connections of base after a request has
// timed out. Connections usually go silent together, and behind a proxy TCP keepalives do not detect
// it. Each retry could otherwise take another silent connection from the pool, and back off again.
func DropIdleOnTimeout(base *http.Transport) http.RoundTripper { return dropping{base} }

type dropping struct{ *http.Transport }

func (d dropping) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := d.Transport.RoundTrip(r)
	if errors.Is(err, context.DeadlineExceeded) || err != nil && errors.Is(r.Context().Err(), context.DeadlineExceeded) {
		d.CloseIdleConnections()
	}
	return response, err
}
