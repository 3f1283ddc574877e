// Package emulators stands in for the providers of the saga example: Stripe, a carrier and a
// mail server. They keep their records in memory.
package emulators

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-smtp"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/payments/psp/emulator"
)

// The credentials that the emulators use.
const (
	StripeKey     = emulator.DefaultAPIKey
	CarrierSecret = "whsec_ZW11bGF0ZWQgY2FycmllcidzIHNlY3JldA=="
)

// Providers are the running emulators.
type Providers struct {
	URL      string // of both Stripe and the carrier
	SMTPPort int

	Stripe  *emulator.Core
	Carrier Carrier
	Mailbox Mailbox

	// Close stops them.
	Close func()

	stripeClock *settableClock
}

// SetClock makes Stripe's time advance as now does, so that its idempotency keys expire after 24 such
// hours. That time continues from where it is, because going back would hide the latest charges.
func (p *Providers) SetClock(now func() time.Time) {
	start := now()
	offset := p.stripeClock.Now().Sub(start)
	p.stripeClock.now.Store(new(func() time.Time { return now().Add(offset) }))
}

type settableClock struct {
	clock.Clock
	now atomic.Pointer[func() time.Time]
}

func (c *settableClock) Now() time.Time {
	if now := c.now.Load(); now != nil {
		return (*now)()
	}
	return c.Clock.Now()
}

// Start serves the emulators on loopback ports. The carrier sends its webhooks to webhookURL. If that is
// empty, parcels wait for [Carrier.Collect].
func Start(ctx context.Context, webhookURL string) (*Providers, error) {
	stripeClock := &settableClock{Clock: clock.System()}
	stripe, err := emulator.New(ctx, emulator.Config{Clock: stripeClock})
	if err != nil {
		return nil, err
	}
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	address, _ := listener.Addr().(*net.TCPAddr)
	p := &Providers{Stripe: stripe, SMTPPort: address.Port, stripeClock: stripeClock}

	mux := http.NewServeMux()
	mux.Handle("/", emulator.NewHandler(stripe, emulator.HandlerConfig{}))
	mux.HandleFunc("POST /parcels", p.Carrier.create)
	mux.HandleFunc("GET /parcels", p.Carrier.search)
	web := httptest.NewServer(mux)
	p.URL = web.URL

	var running sync.WaitGroup
	mail := smtp.NewServer(smtp.BackendFunc(p.Mailbox.newSession))
	running.Go(func() { _ = mail.Serve(listener) })

	ctx, cancel := context.WithCancel(ctx)
	if webhookURL != "" {
		running.Go(func() { p.Carrier.makeRounds(ctx, webhookURL) })
	}

	p.Close = func() {
		cancel()
		web.Close()
		_ = mail.Close()
		_ = listener.Close() // Serve may not have begun
		running.Wait()
	}
	return p, nil
}
