package emulator

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// DefaultWebhookSecret is the default of [Config].WebhookSecret.
const DefaultWebhookSecret = "whsec_emulator"

const defaultKeyRetention = 24 * time.Hour

// Webhook delivery settings.
const (
	apiVersion     = "2026-03-25.dahlia" // the api_version field of webhook events
	webhookTimeout = 10 * time.Second    // the time limit of one webhook delivery
	webhookBatch   = 100                 // the most webhooks that one call of Core.RunOnce sends
)

// webhookBackoff returns the delay after n >= 1 consecutive failed deliveries.
// It doubles from one second up to one minute.
func webhookBackoff(n int) time.Duration {
	return min(time.Second<<min(n-1, 6), time.Minute)
}

// Config configures a [Core]. The zero value is valid.
type Config struct {
	// Clock supplies timestamps and injected delays. Defaults to clock.System().
	Clock clock.Clock
	// Journal persists state changes. If nil, state is kept only in memory.
	Journal Journal
	// Deliverer sends webhooks. If nil, webhooks remain pending.
	Deliverer Deliverer
	// WebhookSecret signs webhooks. Defaults to DefaultWebhookSecret.
	WebhookSecret string
	// KeyRetention is how long an idempotency key is kept after its first use. Defaults to 24 h.
	KeyRetention time.Duration
	// SearchLag is the delay before a new PaymentIntent appears in search results. Defaults to 0.
	SearchLag time.Duration
}

// Validate returns an error if the configuration is invalid.
func (c Config) Validate() error {
	if c.KeyRetention < 0 || c.SearchLag < 0 {
		return fmt.Errorf("emulator: KeyRetention %s and SearchLag %s must not be negative", c.KeyRetention, c.SearchLag)
	}
	return nil
}

// String keeps the webhook secret out of logs.
func (c Config) String() string {
	d := c.withDefaults()
	return fmt.Sprintf("emulator.Config{KeyRetention: %s, SearchLag: %s}", d.KeyRetention, d.SearchLag)
}

// GoString keeps the webhook secret out of %#v.
func (c Config) GoString() string { return c.String() }

// LogValue keeps the webhook secret out of slog.
func (c Config) LogValue() slog.Value { return slog.StringValue(c.String()) }

func (c Config) withDefaults() Config {
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.WebhookSecret = cmp.Or(c.WebhookSecret, DefaultWebhookSecret)
	c.KeyRetention = cmp.Or(c.KeyRetention, defaultKeyRetention)
	return c
}

// Core is the emulated card processor, independent of any transport. It is safe for concurrent
// use. It holds no lock during journal writes, sleeps or webhook deliveries, so a simulator can
// suspend a call at any of those points.
type Core struct {
	cfg   Config
	clock clock.Clock

	mu          sync.Mutex
	account     string
	seq         int64 // the last sequence number assigned to an object or event
	requests    int64 // last request ID assigned
	keys        map[string]*storedKey
	expiryQueue []keyUse // idempotency keys with a stored response, roughly oldest first
	intents     map[string]*intent
	refunds     map[string]*refund
	events      map[string]*event
	// methods maps a payment method to its decline code from SetMethod; "" approves charges.
	methods map[string]string
	// These lists hold object IDs sorted by sequence number, which defines the order of list results.
	intentOrder, refundOrder, disputeOrder, eventOrder []numbered
	// undelivered holds the webhook events that may still need delivery. Core.due removes those that
	// no longer do.
	undelivered []numbered
	// byReference indexes PaymentIntents by payment_id metadata, the most common search.
	byReference map[string][]numbered
	// refundsOf indexes refunds by PaymentIntent.
	refundsOf map[string][]numbered
	// disputed maps the ID of a dispute to that of its PaymentIntent.
	disputed map[string]string

	executing map[string]fingerprint // idempotency keys whose first request is still running
	busy      map[string]bool        // PaymentIntents that a request is changing
	received  map[string]int         // how many requests each idempotency key has had
	replays   map[string]int         // how many of them got the stored response
	faults    []*Fault               // Count is the number of remaining uses
}

// storedKey is the stored state of an idempotency key.
type storedKey struct {
	FirstUse    time.Time   `json:"first_use"`
	Fingerprint fingerprint `json:"fingerprint,omitempty"`
	// Generation starts at 1 and increases each time the key is reused after expiring.
	Generation int    `json:"generation,omitempty"`
	Status     int    `json:"status"`
	Body       []byte `json:"body,omitempty"`
}

type numbered struct {
	seq int64
	id  string
}

// New creates an emulator and restores its state from the journal. It returns an error if cfg is
// invalid, the journal cannot be read, or a record is corrupt or has an unsupported version.
func New(ctx context.Context, cfg Config) (*Core, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	c := &Core{
		cfg:         cfg,
		clock:       cfg.Clock,
		keys:        map[string]*storedKey{},
		intents:     map[string]*intent{},
		refunds:     map[string]*refund{},
		events:      map[string]*event{},
		methods:     map[string]string{},
		executing:   map[string]fingerprint{},
		busy:        map[string]bool{},
		received:    map[string]int{},
		replays:     map[string]int{},
		byReference: map[string][]numbered{},
		refundsOf:   map[string][]numbered{},
		disputed:    map[string]string{},
	}
	if cfg.Journal == nil {
		return c, nil
	}
	if err := cfg.Journal.Replay(ctx, c.rebuild); err != nil {
		return nil, fmt.Errorf("emulator: rebuild from the journal: %w", err)
	}
	return c, nil
}

// lookupKey returns the stored key, or nil if it is unused or expired. c.mu must be held.
func (c *Core) lookupKey(key string, now time.Time) *storedKey {
	k := c.keys[key]

	// A Status of 0 means that pruneResponses has deleted the response.
	if k == nil || k.Status == 0 || !now.Before(k.FirstUse.Add(c.cfg.KeyRetention)) {
		return nil
	}
	return k
}

// keyUse is an idempotency key and the time of its first request. The time distinguishes this use
// of the key from a later one after the key has expired.
type keyUse struct {
	key   string
	since time.Time
}

// pruneResponses deletes the stored responses of expired idempotency keys, but keeps the count of
// how often each key was used. Keys are journaled roughly in order of first use, so an out-of-order
// key is pruned slightly late. c.mu must be held.
func (c *Core) pruneResponses(now time.Time) {
	for len(c.expiryQueue) > 0 {
		oldest := c.expiryQueue[0]
		if now.Before(oldest.since.Add(c.cfg.KeyRetention)) {
			return
		}
		if k := c.keys[oldest.key]; k.FirstUse.Equal(oldest.since) {
			// Replace the entry instead of modifying it: a request may be replaying it.
			c.keys[oldest.key] = &storedKey{FirstUse: k.FirstUse, Generation: k.Generation}
		}
		c.expiryQueue = c.expiryQueue[1:]
	}
}

// nextGeneration returns 1 for a new idempotency key, and one more each time the key is reused
// after expiring. c.mu must be held.
func (c *Core) nextGeneration(key string) int {
	if k := c.keys[key]; k != nil {
		return k.Generation + 1
	}
	return 1
}

func (c *Core) nextSeq() int64 {
	c.seq++
	return c.seq
}
