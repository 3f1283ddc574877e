package sim

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/patterns/region"
)

// regionNames holds the names of the two Regions, indexed by Region number.
var regionNames = []string{"R1", "R2"}

func addressOf(name string) string { return "https://" + strings.ToLower(name) + ".example" }

// routing returns the configuration with which API node n forwards requests to a merchant's home
// Region.
func (w *World) routing(n *Node) *region.Config {
	return &region.Config{
		Here:      regionNames[n.region],
		Address:   addressOf,
		Transport: regionTransport{w, n.p},
	}
}

// moveInterval is the longest pause between two attempts to move the merchants to another Region.
const moveInterval = 4 * time.Second

// moveMerchants simulates an operator who repeatedly changes every merchant's home Region, with
// fault injection, so that these moves race with payments and are interrupted. Once the first
// Region has failed, the operator retries moving all merchants to the second until that succeeds.
func (w *World) moveMerchants() {
	var finished bool
	var next func()
	next = func() {
		if finished || w.healed && w.options.Regions.FailsAt == 0 {
			return
		}
		w.After(w.upTo(moveInterval), next)

		final, to := w.homeFailed, regionNames[1]
		if !final {
			to = oneOf(w.rand, regionNames...)
		}

		p := w.NewProcess("mover")
		directory := region.Directory{DB: w.Connect(p, w.home)}
		w.Go(p, 0, func() {
			if w.moveAll(directory, to) == nil && final {
				finished = true
			}
		})
	}
	next()
}

// moveAll registers the Region named to, and makes it the home Region of every merchant.
func (w *World) moveAll(d region.Directory, to string) error {
	if err := d.Add(background, to, addressOf(to)); err != nil {
		return err
	}

	return d.EachCaller(background, func(merchant, home string) error {
		if home == to {
			return nil
		}
		w.counts.Moves++
		return d.Move(background, merchant, to)
	})
}

func bearer(h http.Header) string { return strings.TrimPrefix(h.Get("Authorization"), "Bearer ") }

// regionTransport is an http.RoundTripper that carries a process's requests to another Region's API
// over the simulated network.
type regionTransport struct {
	w *World
	p *Process
}

// RoundTrip implements http.RoundTripper: it delivers r to an API node in the Region that the URL
// names. The request or the response may be lost.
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

	var response future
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
