package httppool

import (
	"context"
	"errors"
	"net/http"
)

// DropIdleOnTimeout returns a transport that closes the idle connections of base after a request
// has timed out. Pooled connections usually stop responding together, which TCP keepalives cannot
// detect behind a proxy. Each retry could otherwise pick another dead connection and time out
// again.
func DropIdleOnTimeout(base *http.Transport) http.RoundTripper { return dropping{base} }

type dropping struct{ *http.Transport }

func (d dropping) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := d.Transport.RoundTrip(r)
	if errors.Is(err, context.DeadlineExceeded) || err != nil && errors.Is(r.Context().Err(), context.DeadlineExceeded) {
		d.CloseIdleConnections()
	}
	return response, err
}
