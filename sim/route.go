package sim

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments"
)

// regionNames is indexed by Region number.
var regionNames = []string{"R1", "R2"}

func addressOf(name string) string { return "https://" + strings.ToLower(name) + ".example" }

// route puts a region.Router in front of an API node.
func (w *World) route(n *Node, d payments.Deps) (http.Handler, error) {
	addresses := map[string]string{}
	for _, name := range regionNames {
		addresses[name] = addressOf(name)
	}
	home := 0
	if w.homeFailed {
		home = 1
	}

	r, err := region.New(region.Config{
		Here:    regionNames[n.region],
		Regions: addresses,
		Homes:   region.Homes{Regions: regionNames[home : home+1]},
		Caller: func(r *http.Request) (string, error) {
			caller, ok := d.Authenticate(bearer(r.Header))
			if !ok {
				return "", errors.New("sim: request has no bearer token")
			}
			return caller, nil
		},
		Arrived:   d.Arrived,
		Transport: regionTransport{w, n.p},
		Clock:     d.Clock,
	})
	if err != nil {
		return nil, err
	}
	return r.Handler(n.Handler), nil
}

func bearer(h http.Header) string { return strings.TrimPrefix(h.Get("Authorization"), "Bearer ") }

// regionTransport carries a process's requests to another Region's API.
type regionTransport struct {
	w *World
	p *Process
}

// RoundTrip implements http.RoundTripper.
func (c regionTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := c.w
	to := slices.IndexFunc(regionNames, func(name string) bool { return addressOf(name) == "https://"+r.URL.Host })
	n := w.apiNode(to)
	if n == nil || w.chance(w.chaos.Reject) {
		return nil, &net.OpError{Op: "dial", Err: errConnection}
	}

	m := Message{
		Label:  "from " + c.p.Name,
		Path:   r.URL.RequestURI(),
		Token:  bearer(r.Header),
		Key:    r.Header.Get(idempotency.HeaderKey),
		Header: r.Header,
	}
	if r.Method != http.MethodPost {
		m.Method = r.Method
	}
	var err error
	if r.Body != nil {
		if m.Body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}

	response := &future{w: w}
	var reply Reply
	w.Deliver(n, w.oneWay(), m, func(got Reply, gotErr error) {
		if w.chance(w.chaos.Lose) {
			gotErr = errConnection
		}
		reply, err = got, gotErr
		w.After(w.oneWay(), response.resolve)
	})
	if !response.await(r.Context(), c.p, pspTimeout) || err != nil {
		return nil, errors.Join(errConnection, err)
	}

	return &http.Response{
		StatusCode:    reply.Status,
		Header:        reply.Header,
		Body:          io.NopCloser(bytes.NewReader(reply.Body)),
		ContentLength: int64(len(reply.Body)),
		Request:       r,
	}, nil
}
