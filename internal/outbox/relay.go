// Package outbox implements the transactional outbox. A relay leases stored events, sends them to a
// queue, and deletes those that the queue has acknowledged.
//
// Guarantees:
//   - Every committed event is sent at least once. No offset marks events as sent, so neither a
//     late commit nor a restore from backup can cause one to be skipped.
//   - A relay sends only the events of its own service.
//   - Event IDs and ordering groups are prefixed with the database's ID, so several databases can
//     share a queue.
//   - Events of one group are sent in order with any number of relays. A failing event blocks only
//     its group, until it is dead-lettered.
//   - An event is never dead-lettered because the queue is unavailable (retrytype.CodeUnavailable).
//
// Crash points: if a relay dies before it finishes a batch, its lease expires and another relay
// sends the batch again. The queue's deduplication or the consumer's inbox drops the duplicates.
package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// Publisher is the sending side of a queue.
type Publisher interface {
	// Send returns nil only after the queue has durably stored every message. After an error,
	// queue.ErrorAt gives the result for each message.
	Send(ctx context.Context, messages ...queue.Message) error
}

// Config configures a [Relay]. The zero value is valid.
type Config struct {
	Batch       int           // maximum number of events per batch; defaults to 512
	Lease       time.Duration // how long other relays may not send a batch of events; defaults to 15 s
	SendTimeout time.Duration // limits one call of Publisher.Send; defaults to 5 s
	MinBackoff  time.Duration // first retry delay of an event, which then doubles; defaults to 200 ms
	MaxBackoff  time.Duration // longest retry delay of an event; defaults to 30 s

	// MaxAttempts is the number of failures after which an event is dead-lettered if other events have
	// been sent since its first failure. A send error with retrytype.CodePermanent dead-letters it
	// immediately, and one with retrytype.CodeUnavailable is not counted. Defaults to 20.
	MaxAttempts int

	// DeadLetterAfter is how long an event that has reached MaxAttempts is still retried if no other
	// event succeeds either, as in an outage. The elapsed time is estimated from the stored attempts,
	// so time without a running relay is excluded, and the real time may be about twice as long.
	// Defaults to 24 h.
	DeadLetterAfter time.Duration

	// Wake, if set, lets the relay wake its polling loop early when more events are waiting or a retry
	// is due soon.
	Wake *worker.Signal

	// Backlog, if set, is notified when more events are waiting than fit in a batch, to wake other
	// relays.
	Backlog *worker.Signal

	// Poison detects whether a send fails because the event is bad or because of an outage. The relays
	// of a process share it. Defaults to a new detector.
	Poison *poison.Detector

	// Observe, if set, is called with each result of sending the event e, such as [ObservedSent] or
	// [ObservedFailed].
	Observe func(event string, e core.Event)

	Clock clock.Clock    // defaults to the system clock
	Rand  entropy.Source // randomness for lease tokens and retry jitter; defaults to crypto/rand
}

// The results of sending an event, as passed to Config.Observe.
const (
	// ObservedSent is reported when the queue has accepted an event.
	ObservedSent = "sent"
	// ObservedFailed is reported when an event's send was rejected or its outcome is unknown.
	ObservedFailed = "failed"
	// ObservedDeadLettered is reported when an event was stored as a dead letter.
	ObservedDeadLettered = "dead_lettered"
	// ObservedFenced is reported after ObservedSent if another relay had taken over the lease on
	// the event.
	ObservedFenced = "fenced"
)

func (c Config) withDefaults() Config {
	c.Batch = cmp.Or(c.Batch, 512)
	c.Lease = cmp.Or(c.Lease, 15*time.Second)
	c.SendTimeout = cmp.Or(c.SendTimeout, 5*time.Second)
	c.MinBackoff = cmp.Or(c.MinBackoff, 200*time.Millisecond)
	c.MaxBackoff = cmp.Or(c.MaxBackoff, 30*time.Second)
	c.MaxAttempts = cmp.Or(c.MaxAttempts, 20)
	c.DeadLetterAfter = cmp.Or(c.DeadLetterAfter, 24*time.Hour)
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or(c.Rand, entropy.System())
	c.Poison = cmp.Or(c.Poison, new(poison.Detector))
	if c.Observe == nil {
		c.Observe = func(string, core.Event) {}
	}
	return c
}

// Validate reports every invalid field.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Batch < 0 || c.MaxAttempts < 0 {
		errs = append(errs, fmt.Errorf("outbox: Batch %d and MaxAttempts %d must not be negative", c.Batch, c.MaxAttempts))
	}
	if c.SendTimeout < 0 || c.DeadLetterAfter < 0 {
		errs = append(errs, fmt.Errorf("outbox: SendTimeout %v and DeadLetterAfter %v must not be negative", c.SendTimeout, c.DeadLetterAfter))
	}
	if c.Lease <= c.SendTimeout {
		errs = append(errs, fmt.Errorf("outbox: Lease %v must exceed SendTimeout %v", c.Lease, c.SendTimeout))
	}
	if c.MinBackoff < 0 || c.MaxBackoff < c.MinBackoff {
		errs = append(errs, fmt.Errorf("outbox: MinBackoff %v must be between 0 and MaxBackoff %v", c.MinBackoff, c.MaxBackoff))
	}
	return errors.Join(errs...)
}

// Relay sends the events of an outbox. It is safe for concurrent use, and any number of relays
// may share a database.
type Relay struct {
	store  Store
	queue  Publisher
	config Config
	token  string

	mu     sync.Mutex
	claims int // counts attempts to lease a batch of events, to give each a unique lease token
	size   int // maximum number of events in the next batch
	cursor Cursor

	// rejections counts, by event ID, the consecutive sends that failed because the queue was
	// unavailable. They are not stored as attempts, but must still lengthen the event's backoff.
	rejections map[string]int
}

// firstBatch is the batch size that a relay uses until it has measured how long a send takes.
const firstBatch = 64

// maxRejections is the size at which Relay.rejections is cleared. The map would otherwise grow
// forever, because entries remain for events that another relay has since sent.
const maxRejections = 10_000

// NewRelay returns a relay that sends the events in store to publisher. It fails if config is
// invalid.
func NewRelay(store Store, publisher Publisher, config Config) (*Relay, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	config = config.withDefaults()
	return &Relay{
		store:      store,
		queue:      publisher,
		config:     config,
		token:      "relay-" + entropy.Token(config.Rand),
		size:       min(config.Batch, firstBatch),
		rejections: map[string]int{},
	}, nil
}

// RunOnce sends one batch and returns the number of events that it deleted or dead-lettered.
func (r *Relay) RunOnce(ctx context.Context) (int, error) {
	now := r.config.Clock.Now()
	claim := ClaimParams{Now: now, Until: now.Add(r.config.Lease)}
	batch, err := r.claim(ctx, &claim)
	if err != nil || len(batch) == 0 {
		return 0, err
	}

	f := FinishParams{Relay: claim.Relay, Batch: batch}
	sendErr := r.sendBatch(ctx, &f, claim.Until)
	if sendErr != nil {
		r.config.Wake.Expect(r.config.MinBackoff)
	}

	done, err := r.finish(ctx, f)
	return done, errors.Join(sendErr, err)
}

// claim leases the next batch of events, after setting the lease token, batch size and scan
// position in c. It times out after SendTimeout, to leave enough of the lease for sending.
func (r *Relay) claim(ctx context.Context, c *ClaimParams) ([]Row, error) {
	ctx, cancel := r.config.Clock.WithTimeout(ctx, r.config.SendTimeout)
	defer cancel()

	r.mu.Lock()
	r.claims++
	cursor := r.cursor
	c.Relay, c.Limit, c.Cursor = r.token+"-"+strconv.Itoa(r.claims), r.size, &cursor
	r.mu.Unlock()

	batch, err := r.store.Claim(ctx, *c)
	switch {
	case err != nil || !cursor.More:
	case len(batch) > 0:
		r.config.Wake.Notify() // continue even if this whole batch fails
		r.config.Backlog.Notify()
	default:
		r.config.Wake.Expect(rescanPause)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.cursor = cursor
	return batch, err
}

// shouldDeadLetter reports whether to stop retrying row. It does so after a permanent error, or
// after Config.MaxAttempts if other events are succeeding or Config.DeadLetterAfter has passed.
func (r *Relay) shouldDeadLetter(row Row, cause error) bool {
	permanent := retrytype.OutcomeOf(cause) == retrytype.NotDone && retrytype.CodeOf(cause) == retrytype.CodePermanent
	alive := r.config.Poison.IsPoison(row.identity(), r.config.Clock.Now().Add(-2*r.config.MaxBackoff))
	return permanent || row.Attempts >= r.config.MaxAttempts && (alive || r.failedFor(row.Attempts) >= r.config.DeadLetterAfter)
}

// countRejection counts another consecutive send of the event id that failed because the queue was
// unavailable, and returns the previous count.
func (r *Relay) countRejection(id string) int {
	before := r.rejections[id]
	if len(r.rejections) >= maxRejections {
		clear(r.rejections)
	}
	r.rejections[id] = before + 1
	return before
}

// failedFor returns a lower bound on how long an event with this many attempts has been failing.
// Two attempts are at least half the backoff apart, or one lease apart if a relay crashed.
func (r *Relay) failedFor(attempts int) time.Duration {
	return r.waits().AtLeast(attempts, r.config.Lease)
}

func (r *Relay) waits() backoff.Doubling {
	return backoff.Doubling{Min: r.config.MinBackoff, Max: r.config.MaxBackoff}
}

// finish commits the outcome of a batch, even if ctx is canceled, and returns the number of events
// that left the outbox. On error, the events are sent again later, with the same IDs and order.
func (r *Relay) finish(ctx context.Context, f FinishParams) (int, error) {
	ctx, cancel := r.config.Clock.WithTimeout(context.WithoutCancel(ctx), r.config.SendTimeout)
	defer cancel()
	f.Now = r.config.Clock.Now()
	lost, err := r.store.Finish(ctx, f)
	if err != nil {
		return 0, fmt.Errorf("outbox: record which events were sent: %w", err)
	}
	done := 0
	for _, row := range f.Sent {
		if slices.ContainsFunc(lost, row.same) {
			r.config.Observe(ObservedFenced, row.Event)
			continue
		}
		done++
	}
	for _, d := range f.DeadLetters {
		if !slices.ContainsFunc(lost, d.same) {
			r.config.Observe(ObservedDeadLettered, d.Event)
			done++
		}
	}
	return done, nil
}
