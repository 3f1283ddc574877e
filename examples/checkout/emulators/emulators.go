// Package emulators stands in for the providers of the checkout example: Stripe, a carrier and a
// mail server. They keep their records in memory.
package emulators

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"

	"github.com/emersion/go-smtp"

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
}

// Start serves the emulators on loopback ports. The carrier sends its webhooks to webhookURL. If that is
// empty, parcels wait for [Carrier.Collect].
func Start(ctx context.Context, webhookURL string) (*Providers, error) {
	stripe, err := emulator.New(ctx, emulator.Config{})
	if err != nil {
		return nil, err
	}
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	address, _ := listener.Addr().(*net.TCPAddr)
	p := &Providers{Stripe: stripe, SMTPPort: address.Port}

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
