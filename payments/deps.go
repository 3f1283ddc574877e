package payments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// PSP is the card processor. Errors are *retryproof.Error: NotDone only when the
// card certainly was not and will not be charged by the call.
type PSP interface {
	// Charge charges the card, or gives what the key gave before. A definite
	// decline is a charge with state Declined, not an error.
	Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error)
	// Retrieve reads one charge by the PSP's id, as it is now.
	Retrieve(ctx context.Context, id string) (psp.Charge, error)
	// Find lists every charge with our reference. None is no proof that there is
	// none: a search may lag.
	Find(ctx context.Context, reference string) ([]psp.Charge, error)
	// Refund gives money of a charge back, or gives what the key gave before.
	Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error)
	// FindRefunds lists every refund of a charge with our reference.
	FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error)
	// Webhook verifies a message of the PSP; now bounds its age. It does not keep
	// the payload.
	Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error)
}

// Lister lists what the PSP did, page by page in a total order, made in [from, to): next
// is what to pass as after for the next page, empty at the end.
type Lister interface {
	// List lists charges.
	List(ctx context.Context, from, to time.Time, after string, limit int) (page []psp.Charge, next string, err error)
	// ListRefunds lists refunds.
	ListRefunds(ctx context.Context, from, to time.Time, after string, limit int) (page []psp.Refund, next string, err error)
}

// Metrics counts. Labels come in pairs of name and value.
type Metrics interface {
	// Add adds n, which is never negative, to the counter of that name and labels.
	Add(name string, n float64, labels ...string)
}

// Deps are what differs between production, the embedded default and the
// simulator.
type Deps struct {
	// Store is where everything is kept. Required.
	Store Stores
	// Queue carries the events from the relays to the workers. Required.
	Queue queue.Queue
	// PSP is the card processor. Required.
	PSP PSP
	// Push sends the notifications. One that is a Devices too gives the API its endpoints
	// for addresses. Required.
	Push notify.Sender
	// Authenticate maps a bearer token to a buyer; false refuses. Names that begin with "merchant " or "operator " are
	// refused. Required.
	Authenticate func(token string) (caller string, ok bool)
	// Merchant maps a bearer token to the merchant who may see their own balance and the payments to them, and refund
	// those; false refuses. Defaults to nobody.
	Merchant func(token string) (merchant string, ok bool)
	// Operator maps a bearer token to the name of a person who may look at every
	// payment and give verdicts; false refuses. Defaults to nobody.
	Operator func(token string) (name string, ok bool)
	// Arrived reads when a request arrived, from a stamp that a trusted proxy has set;
	// see deadline.Arrivals. Defaults to the moment at which the API sees it.
	Arrived func(*http.Request) time.Time
	// Lister lists the PSP's records for Reconcile. Defaults to none: Reconcile is an
	// error then.
	Lister Lister
	// Currencies are what the PSP takes, and how it counts it: an amount here is an amount
	// there. Defaults to psp.CommonCurrencies(), few and the same for every PSP.
	Currencies psp.Currencies
	// Window remembers for Config.OrderWindow which orders were paid, so that a buyer who pays one again with
	// another key is declined. It may forget, and be away: window/valkey is made for it. Any other database needs
	// window.Tables. Defaults to none: both payments stand, and a person is told.
	Window store.DB
	// Movements is what the merchants' totals are computed from. It must confirm to a ledger.Feed what a checkpoint has:
	// the recount leaves out totals for which something waits there. Defaults to reading that feed.
	Movements stream.Source[Movement]
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes tokens and jitter. Defaults to entropy.System().
	Rand entropy.Source
	// Log gets what a person should see. Defaults to slog.Default().
	Log *slog.Logger
	// Metrics counts what happened. Defaults to nothing.
	Metrics Metrics
	// Tracer follows each request through all hops. Defaults to nothing.
	Tracer Tracer
}

func (d Deps) withDefaults() Deps {
	nobody := func(string) (string, bool) { return "", false }
	if d.Merchant == nil {
		d.Merchant = nobody
	}
	if d.Operator == nil {
		d.Operator = nobody
	}
	if d.Currencies == nil {
		d.Currencies = psp.CommonCurrencies()
	}
	d.PSP = heard{d.PSP}
	if d.Lister != nil {
		d.Lister = heardList{d.Lister}
	}
	d.Clock = cmp.Or(d.Clock, clock.System())
	d.Rand = cmp.Or(d.Rand, entropy.System())
	d.Log = cmp.Or(d.Log, slog.Default())
	d.Metrics = cmp.Or[Metrics](d.Metrics, noMetrics{})
	d.Tracer = cmp.Or[Tracer](d.Tracer, noTracer{})
	return d
}

func (d Deps) validate() error {
	var errs []error
	need := func(name string, missing bool) {
		if missing {
			errs = append(errs, fmt.Errorf("payments: Deps.%s is missing", name))
		}
	}
	s := d.Store
	need("Store", s.Effects == nil || s.Due == nil || s.Refunds == nil || s.DueRefunds == nil || s.Outbox == nil || s.Inbox == nil || s.ParkedMessages == nil || s.Notify == nil || s.Ledger == nil || s.Hops == nil || s.RefundList == nil || s.Sequences == nil || s.Prune == nil || s.Identity == nil || s.Totals == nil)
	need("Queue", d.Queue == nil)
	need("PSP", d.PSP == nil)
	need("Push", d.Push == nil)
	need("Authenticate", d.Authenticate == nil)
	return errors.Join(errs...)
}

type noMetrics struct{}

func (noMetrics) Add(string, float64, ...string) {}

// Config sets the system. The zero value works.
type Config struct {
	// Deadline is how long a request may work, from its arrival. Defaults to 5 s.
	Deadline time.Duration
	// Margin is added to a lease before a takeover. Defaults to 1 s.
	Margin time.Duration
	// ResponseTTL is how long answers are kept with the key; the payment answers
	// afterwards. Defaults to 24 h.
	ResponseTTL time.Duration
	// PSPWindow is how long the PSP remembers an idempotency key. Defaults to
	// 24 h (Stripe: "at least 24 hours").
	PSPWindow time.Duration
	// PSPWindowMargin is taken off PSPWindow: from then on a charge is looked up
	// and not repeated. Defaults to 1 h.
	PSPWindowMargin time.Duration
	// OrderWindow is how long a second payment of an order is declined, where there is a Deps.Window. Defaults
	// to 10 min.
	OrderWindow time.Duration
	// BuyerRefunds is for how long after a payment its buyer can take it back, or a part of it, without the merchant.
	// Defaults to 0: only the merchant and operators give money back.
	BuyerRefunds time.Duration
	// Merchants are who can be paid. Defaults to anybody.
	Merchants []string
	// MaxBody bounds a request body in bytes. Defaults to 64 KiB.
	MaxBody int64
	// Relays is how many relay loops run. Defaults to 2.
	Relays int
	// RelayLease is how long a batch of events belongs to the relay that claimed it:
	// what a crashed relay held is sent again after it. Defaults to 15 s.
	RelayLease time.Duration
	// RelayEvery is the pause of a relay that has found nothing to send, so that it is how long an
	// event may wait. Where each look costs money, as in DynamoDB, it is better longer. Defaults to
	// 20 ms.
	RelayEvery time.Duration
	// Workers is how many messages are handled at once at most. Those that are share commits.
	// Defaults to 16.
	Workers int
	// ResolveEvery is the pause between two looks for what is due. Defaults to
	// 500 ms.
	ResolveEvery time.Duration
	// ResolveRate bounds a resolver's questions a second. The one of payments and the one
	// of refunds each have it, in every process: three processes may ask six times as
	// often. Defaults to 5.
	ResolveRate float64
	// PSPRate is how many requests a second the PSP takes at one endpoint; ResolveRate
	// must leave most of it to live payments. Defaults to 25 (Stripe's default;
	// docs.stripe.com/rate-limits).
	PSPRate float64
	// ResolveUnknownOnly turns the PENDING sweep off. Defaults to false.
	ResolveUnknownOnly bool
	// AlertAfter is how many questions without an answer call for a person.
	// Defaults to 10.
	AlertAfter int
	// HopsQueryPSP lets the hop table count the charges at the PSP instead of in the
	// ledger. It costs one search per look. Defaults to false.
	HopsQueryPSP bool
	// TimeZone is that of a merchant, in which the days of its totals begin. When its name changes, the next daily comparison
	// counts all days anew in it, one a minute; until it has reached today, a payment can be in the totals of two days, or of none. Defaults to UTC.
	TimeZone func(merchantID string) *time.Location
	// TotalsEvery is the pause between two looks for postings that the totals lack. Defaults to 250 ms.
	TotalsEvery time.Duration
	// ExternalTotals says that another program computes the totals in the same table: the system then only compares
	// them with the ledger. Defaults to computing them.
	ExternalTotals bool
	// Alone says that no other process can have the same store, so that nothing waits for the lease of a process that
	// has crashed. Defaults to others being there.
	Alone bool
	// InboxRetention is how long message ids are remembered: longer than the
	// queue can keep a message. Defaults to 30 days.
	InboxRetention time.Duration
	// HistoryRetention is how long finished notifications and the counts of the hop table are
	// kept. Defaults to 90 days.
	HistoryRetention time.Duration
}

func (c Config) withDefaults() Config {
	c.Deadline = cmp.Or(c.Deadline, 5*time.Second)
	c.Margin = cmp.Or(c.Margin, time.Second)
	c.ResponseTTL = cmp.Or(c.ResponseTTL, 24*time.Hour)
	c.PSPWindow = cmp.Or(c.PSPWindow, 24*time.Hour)
	c.PSPWindowMargin = cmp.Or(c.PSPWindowMargin, time.Hour)
	c.OrderWindow = cmp.Or(c.OrderWindow, 10*time.Minute)
	c.RelayLease = cmp.Or(c.RelayLease, 15*time.Second)
	c.RelayEvery = cmp.Or(c.RelayEvery, 20*time.Millisecond)
	c.TotalsEvery = cmp.Or(c.TotalsEvery, 250*time.Millisecond)
	if c.TimeZone == nil {
		c.TimeZone = func(string) *time.Location { return time.UTC }
	}
	c.ResolveEvery = cmp.Or(c.ResolveEvery, 500*time.Millisecond)
	c.InboxRetention = cmp.Or(c.InboxRetention, 30*24*time.Hour)
	c.HistoryRetention = cmp.Or(c.HistoryRetention, 90*24*time.Hour)
	c.MaxBody = cmp.Or(c.MaxBody, 64<<10)
	c.Relays = cmp.Or(c.Relays, 2)
	c.Workers = cmp.Or(c.Workers, 16)
	c.ResolveRate = cmp.Or(c.ResolveRate, 5)
	c.AlertAfter = cmp.Or(c.AlertAfter, 10)
	return c
}

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.PSPWindow <= c.PSPWindowMargin+c.Deadline+c.Margin {
		errs = append(errs, fmt.Errorf("payments: PSPWindow > PSPWindowMargin + Deadline + Margin fails: %v ≤ %v + %v + %v: a charge could be repeated after the PSP forgot its key",
			c.PSPWindow, c.PSPWindowMargin, c.Deadline, c.Margin))
	}
	if c.MaxBody < 0 || c.Relays < 0 || c.Workers < 0 {
		errs = append(errs, fmt.Errorf("payments: MaxBody %d, Relays %d and Workers %d must not be negative", c.MaxBody, c.Relays, c.Workers))
	}
	if c.InboxRetention < 24*time.Hour {
		errs = append(errs, fmt.Errorf("payments: InboxRetention ≥ 24 h fails: %v: a message that the queue still keeps could be applied twice", c.InboxRetention))
	}
	if c.HistoryRetention < c.InboxRetention {
		errs = append(errs, fmt.Errorf("payments: HistoryRetention ≥ InboxRetention fails: %v < %v: a message that comes again could be notified again", c.HistoryRetention, c.InboxRetention))
	}
	return errors.Join(append(errs, c.engine().Validate(), c.relay().Validate(), c.questions().Validate(), c.ask(nil).Validate())...)
}

// engine and questions are the parts of the configuration that other packages
// judge.
func (c Config) engine() effect.Config {
	return effect.Config{Deadline: c.Deadline, Margin: c.Margin, ResponseTTL: c.ResponseTTL, Rerun: effect.RerunPending}
}

// relay bounds a send by a third of the lease, so that a batch is never sent on a
// lease that has ended.
func (c Config) relay() outbox.Config {
	return outbox.Config{Lease: c.RelayLease, SendTimeout: min(5*time.Second, c.RelayLease/3)}
}

func (c Config) questions() resolve.Config {
	return resolve.Config{Rate: c.ResolveRate, RemoteLimit: c.PSPRate, UnknownOnly: c.ResolveUnknownOnly, AlertAfter: c.AlertAfter}
}

// ask is how a resolver asks the PSP.
func (c Config) ask(now clock.Clock) resolve.AskConfig {
	return resolve.AskConfig{Window: c.PSPWindow, Margin: c.PSPWindowMargin, Clock: now}
}
