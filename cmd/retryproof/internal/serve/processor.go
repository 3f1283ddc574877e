package serve

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/payments"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/store/sqlite"
)

// openProcessor opens --psp: one that speaks Stripe's API, with keys from the environment, or the embedded one.
func (s *site) openProcessor(ctx context.Context) error {
	config := stripe.Config{BaseURL: s.flags.PSP, APIKey: os.Getenv("STRIPE_API_KEY"), WebhookSecret: os.Getenv("STRIPE_WEBHOOK_SECRET")}
	switch {
	case s.flags.PSP == "" || s.flags.PSP == emulated:
		if err := s.emulateProcessor(ctx, &config); err != nil {
			return err
		}
	case config.APIKey == "" || config.WebhookSecret == "":
		return cli.Misusef("--psp needs STRIPE_API_KEY and STRIPE_WEBHOOK_SECRET in the environment")
	default:
		config.Account = os.Getenv("STRIPE_ACCOUNT")
	}
	client, err := stripe.New(config)
	if err != nil {
		return cli.Misusef("--psp, with STRIPE_API_KEY: %w", err)
	}
	s.deps.PSP, s.deps.Lister = client, client
	return nil
}

// emulateProcessor starts the embedded processor, and sets the client to talk to it over HTTP, as to Stripe.
func (s *site) emulateProcessor(ctx context.Context, client *stripe.Config) error {
	if !s.tokens.demo {
		s.log.Warn("--psp emulator: no card is charged, whatever the buyers are told")
	}
	journal, err := sqlite.OpenJournal(ctx, filepath.Join(s.flags.Data, "psp.db"))
	if err != nil {
		return fmt.Errorf("the processor's file: %w", err)
	}
	o := &s.outside
	// Fresh secrets for each start: what is not delivered yet is signed again. With
	// secrets in the environment other processes can use this processor too.
	o.named = client.APIKey != ""
	client.APIKey = cmp.Or(client.APIKey, "sk_test_"+entropy.Token(entropy.System()))
	client.WebhookSecret = cmp.Or(client.WebhookSecret, "whsec_"+entropy.Token(entropy.System()))
	o.core = wake(ctx, func(ctx context.Context) (*pspemulator.Core, error) {
		core, err := pspemulator.New(ctx, pspemulator.Config{Clock: clock.System(), Journal: journal, WebhookSecret: client.WebhookSecret,
			Deliverer: pspemulator.HTTPDeliverer{URL: o.webhooks}})
		if err != nil {
			return nil, fmt.Errorf("the processor's file: %w", err)
		}
		return core, chargedBy(ctx, s.deps.Store.Identity, core, s.flags.Data)
	})
	s.closers = append(s.closers, journal.Close, o.core.stop)
	serving := func(config pspemulator.HandlerConfig) http.Handler {
		return o.core.handler(func(c *pspemulator.Core) http.Handler { return pspemulator.NewHandler(c, config) }, stillReadingStripe)
	}
	o.pspAPI = serving(pspemulator.HandlerConfig{APIKey: client.APIKey})
	o.pspControl = serving(pspemulator.HandlerConfig{APIKey: client.APIKey, ControlWithoutKey: true})
	o.loops = append(o.loops, worker.Loop{Name: "processor's webhooks", Idle: 50 * time.Millisecond, Step: func(ctx context.Context) (int, error) {
		if !o.core.awake() {
			return 0, nil
		}
		return o.core.value.RunOnce(ctx)
	}})
	client.BaseURL, client.HTTPClient = insideURL, s.serveInside(o.pspAPI)
	s.config.HopsQueryPSP = true
	return nil
}

// chargedBy refuses a ledger whose cards were charged by another processor than the
// embedded one of the folder. The processor's name is in its journal, since a name beside
// it would outlive it: a processor whose file was lost has never seen the ledger's keys
// and would charge again what the resolver repeats.
func chargedBy(ctx context.Context, ledger payments.Identity, core *pspemulator.Core, dir string) error {
	if core.Account() == "" {
		if err := core.OpenAccount(ctx, entropy.Token(entropy.System())); err != nil {
			return fmt.Errorf("the processor's file: %w", err)
		}
	}
	known, err := ledger.Processor(ctx, core.Account())
	if err != nil {
		return fmt.Errorf("--store: %w", err)
	}
	if known != core.Account() {
		return cli.Misusef("the ledger's cards were charged by another embedded processor than that of --data %s: use its folder; if its file psp.db was lost, bring it back, since without it cards would be charged again; if it belongs to another serve, give --psp http://HOST:PORT of that one", dir)
	}
	return nil
}
