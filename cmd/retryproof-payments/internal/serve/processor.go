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
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/worker"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

// openProcessor connects to the payment provider: the Stripe-compatible API at the URL in --psp or,
// without a URL, a built-in emulator that it starts.
func (s *service) openProcessor(ctx context.Context) error {
	config := stripe.Config{
		BaseURL:       s.flags.PSP,
		APIKey:        os.Getenv("STRIPE_API_KEY"),
		WebhookSecret: os.Getenv("STRIPE_WEBHOOK_SECRET"),
	}

	switch {
	case s.flags.PSP == "" || s.flags.PSP == emulated:
		if err := s.emulateProcessor(ctx, &config); err != nil {
			return err
		}
	case config.APIKey == "" || config.WebhookSecret == "":
		return cli.Misusef("a payment provider URL in --psp requires the environment variables STRIPE_API_KEY " +
			"and STRIPE_WEBHOOK_SECRET")
	default:
		config.Account = os.Getenv("STRIPE_ACCOUNT")
	}

	client, err := stripe.New(config)
	if err != nil {
		return cli.Misusef("invalid --psp or STRIPE_API_KEY: %w", err)
	}

	s.deps.PSP, s.deps.Lister = client, client
	return nil
}

// emulateProcessor starts the payment emulator and points the Stripe client at it.
func (s *service) emulateProcessor(ctx context.Context, client *stripe.Config) error {
	if !s.tokens.demo {
		s.log.Warn("--psp emulator: payments report success, but no card is charged")
	}

	journal, err := sqlite.OpenJournal(ctx, filepath.Join(s.flags.Data, "psp.db"))
	if err != nil {
		return fmt.Errorf("open the payment emulator's state file psp.db: %w", err)
	}

	o := &s.emulators
	// Secrets can change on each start because pending webhooks are signed at delivery. Setting
	// them in the environment lets other processes share this emulator.
	o.sharedKey = client.APIKey != ""
	client.APIKey = cmp.Or(client.APIKey, "sk_test_"+entropy.Token(entropy.System()))
	client.WebhookSecret = cmp.Or(client.WebhookSecret, "whsec_"+entropy.Token(entropy.System()))
	o.core = startLoader(ctx, func(ctx context.Context) (*pspemulator.Core, error) {
		core, err := pspemulator.New(ctx, pspemulator.Config{
			Clock:         clock.System(),
			Journal:       journal,
			WebhookSecret: client.WebhookSecret,
			Deliverer:     pspemulator.HTTPDeliverer{URL: o.webhooks},
		})
		if err != nil {
			return nil, fmt.Errorf("load the payment emulator's state from psp.db: %w", err)
		}
		return core, checkEmulatorAccount(ctx, s.store.DB, core, s.flags.Data)
	})

	s.closers = append(s.closers, journal.Close, o.core.stop)
	serving := func(config pspemulator.HandlerConfig) http.Handler {
		next := o.core.handler(func(c *pspemulator.Core) http.Handler { return pspemulator.NewHandler(c, config) }, stillLoadingStripe)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(w, r)
			time.AfterFunc(webhookDelay, o.wakeWebhooks.Notify)
		})
	}

	o.pspAPI = serving(pspemulator.HandlerConfig{APIKey: client.APIKey})
	o.pspControl = serving(pspemulator.HandlerConfig{APIKey: client.APIKey, ControlWithoutKey: true})

	client.BaseURL, client.HTTPClient = inProcessURL, s.serveInProcess(o.pspAPI)
	s.config.HopsQueryPSP = true
	return nil
}

// webhookDelay is how long the payment emulator waits after a request before it delivers the
// resulting webhooks, so that the response usually arrives first. It is also the polling interval
// while a webhook is pending.
const webhookDelay = 50 * time.Millisecond

// deliverWebhooks sends the payment emulator's webhooks until ctx is cancelled. It runs separately
// from the retryproof.Client's background tasks, because at shutdown it must stop before the
// listener that receives the webhooks closes.
func (s *service) deliverWebhooks(ctx context.Context) error {
	core := s.emulators.core
	if core == nil {
		return nil
	}

	wake := &s.emulators.wakeWebhooks
	worker.Run(ctx, worker.Config{Logger: s.log, Grace: time.Second}, worker.Loop{
		Name: "emulator webhooks",
		Idle: time.Second,
		Wake: wake,
		Step: func(ctx context.Context) (int, error) {
			if !core.loaded() {
				return 0, nil
			}
			if _, waiting := core.value.NextWebhook(); waiting {
				wake.Expect(webhookDelay)
			}
			return core.value.RunOnce(ctx)
		},
	})

	return nil
}

// checkEmulatorAccount returns an error if the payments in db were charged by a different instance
// of the emulated payment provider. An emulator that lost its state file (psp.db) has no
// idempotency keys, so retried charges would run again. The check compares a random account ID,
// which is stored in psp.db so that it is lost along with the keys.
func checkEmulatorAccount(ctx context.Context, db store.DB, core *pspemulator.Core, dir string) error {
	if core.Account() == "" {
		if err := core.OpenAccount(ctx, entropy.Token(entropy.System())); err != nil {
			return fmt.Errorf("save the payment emulator's account ID in psp.db: %w", err)
		}
	}

	known, err := store.Identify(ctx, db, "card processor", core.Account())
	if err != nil {
		return fmt.Errorf("--store: %w", err)
	}
	if known != core.Account() {
		return cli.Misusef("this database was used with a different payment emulator than the one in --data %s: "+
			"use the original directory; if its state file psp.db was lost, restore it to avoid duplicate charges; "+
			"if another server runs the emulator, set --psp http://HOST:PORT",
			dir)
	}

	return nil
}
