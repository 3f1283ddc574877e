// Package outbox carries events from the database that stored them to a queue: a relay claims
// stored rows, publishes them with their stored ids and deletes each one after the queue's
// positive answer.
//
// Promises:
//   - every committed row is published at least once, whenever its transaction
//     committed, even after a dump and restore: no position is kept that could
//     pass it by;
//   - every send of a row carries the stored event id, and the group, each behind the id of
//     the ledger, so that ledgers can share a queue;
//   - rows of one group are published in the order in which they were stored,
//     with any number of relays; a row that fails holds back its own group only;
//   - a row is deleted only after a positive answer, by the relay that holds its
//     lease. The rows of a batch are deleted together, after its last send.
//
// A queue that says "not now" (CodeUnavailable) parks nothing, however often and
// for however long: it is full or away, and says nothing about the event.
//
// Does not promise: one send. A relay that dies between the answer and the delete
// sends again, and so does one whose send had no answer. A queue may drop the repeat (its
// dedup window); where it has none, and after it, the consumer's inbox does. A row holds
// back its group only while it may still be sent: at the latest after Config.DeadLetterAfter of
// failures it is parked, whatever else is sent. A parked row no longer holds back its
// group: later events overtake it, which Config.Observe hears of as ObservedParked. Until then
// Stats.OldestAt grows old.
//
// Crash points: after the claim, the lease ends and another relay sends; after
// the send, what the batch has sent so far is sent again; after the finish, done.
package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/queue"
)

// Publisher is the queue, as a relay needs it.
type Publisher interface {
	// Send returns nil only when the queue has the message for good.
	Send(ctx context.Context, m queue.Message) error
}

// Config sets a relay. The zero value works.
type Config struct {
	// Batch is how many rows are claimed at a time. Defaults to 64.
	Batch int
	// Lease is how long a claimed batch belongs to the relay. Defaults to 15 s.
	Lease time.Duration
	// SendTimeout bounds one send. Defaults to 5 s.
	SendTimeout time.Duration
	// MinBackoff is the wait after a row's first failed send; it doubles.
	// Defaults to 200 ms.
	MinBackoff time.Duration
	// MaxBackoff is the longest wait. Defaults to 30 s.
	MaxBackoff time.Duration
	// MaxAttempts parks a row that failed so often while other rows were sent. A
	// refusal with CodePermanent parks at once; one with CodeUnavailable does not
	// count, for a full queue says nothing about this message.
	// Defaults to 20.
	MaxAttempts int
	// DeadLetterAfter parks a row that failed MaxAttempts times, and for so long, whether
	// or not anything else is sent: a merchant that is alone with a bad row waits no
	// longer. An outage of the queue that is shorter parks nothing.
	//
	// How long a row has failed is told by its stored attempts: the shortest time
	// that they can have taken. So neither a row that waited for a relay, nor one
	// that was redriven, is parked for its age, and no clock is compared. Since the
	// waits are between half and all of the backoff, it is parked within about two
	// DeadLetterAfter. Defaults to 24 h.
	DeadLetterAfter time.Duration
	// Check refuses a row that must not be sent; it is parked with the error as
	// the reason. Defaults to accepting every row.
	Check func(core.Event) error
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes the relay's token and jitter. Defaults to entropy.System().
	Rand entropy.Source
	// Observe is told one of the Observed… constants, with the event. Defaults to nothing.
	Observe func(what string, e core.Event)
}

// What a relay reports to Config.Observe.
const (
	ObservedSent   = "sent"          // the queue has the event
	ObservedFailed = "failed"        // the queue did not take it, or nobody knows
	ObservedParked = "dead_lettered" // its row waits for a person
	ObservedFenced = "fenced"        // it was sent, and its row is another relay's by now
)

func (c Config) withDefaults() Config {
	c.Batch = cmp.Or(c.Batch, 64)
	c.Lease = cmp.Or(c.Lease, 15*time.Second)
	c.SendTimeout = cmp.Or(c.SendTimeout, 5*time.Second)
	c.MinBackoff = cmp.Or(c.MinBackoff, 200*time.Millisecond)
	c.MaxBackoff = cmp.Or(c.MaxBackoff, 30*time.Second)
	c.MaxAttempts = cmp.Or(c.MaxAttempts, 20)
	c.DeadLetterAfter = cmp.Or(c.DeadLetterAfter, 24*time.Hour)
	if c.Check == nil {
		c.Check = func(core.Event) error { return nil }
	}
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or(c.Rand, entropy.System())
	if c.Observe == nil {
		c.Observe = func(string, core.Event) {}
	}
	return c
}

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Batch < 0 || c.MaxAttempts < 0 {
		errs = append(errs, fmt.Errorf("outbox: Batch %d and MaxAttempts %d must not be negative", c.Batch, c.MaxAttempts))
	}
	if c.SendTimeout < 0 || c.DeadLetterAfter < 0 {
		errs = append(errs, fmt.Errorf("outbox: SendTimeout is %v and DeadLetterAfter %v, must not be negative", c.SendTimeout, c.DeadLetterAfter))
	}
	if c.Lease <= c.SendTimeout {
		errs = append(errs, fmt.Errorf("outbox: Lease > SendTimeout fails: %v ≤ %v: a lease would end during a send", c.Lease, c.SendTimeout))
	}
	if c.MinBackoff < 0 || c.MaxBackoff < c.MinBackoff {
		errs = append(errs, fmt.Errorf("outbox: 0 ≤ MinBackoff ≤ MaxBackoff fails: %v, %v", c.MinBackoff, c.MaxBackoff))
	}
	return errors.Join(errs...)
}

// Relay publishes the outbox. RunOnce of one relay must not run twice at a time;
// several relays may.
type Relay struct {
	store  Store
	queue  Publisher
	config Config
	token  string
	// last is the last row of the batch before: the next one is looked for behind its group.
	last Row
	// lastSent tells an outage of the queue from a row that cannot be sent.
	lastSent time.Time
	// turnedAway counts how often in a row the queue took nothing of a row, so that
	// its wait grows although its attempts do not. Lost with the relay: the wait
	// grows again from MinBackoff.
	turnedAway map[string]int
}

// maxTurnedAway bounds that memory; rows that other relays sent stay in it.
const maxTurnedAway = 10_000

// NewRelay returns a relay with a token of its own.
func NewRelay(store Store, publisher Publisher, config Config) (*Relay, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	config = config.withDefaults()
	return &Relay{store: store, queue: publisher, config: config, token: "relay-" + entropy.Token(config.Rand), turnedAway: map[string]int{}}, nil
}

// RunOnce claims one batch and publishes it. It returns how many rows it sent and
// deleted, or parked.
func (r *Relay) RunOnce(ctx context.Context) (int, error) {
	now := r.config.Clock.Now()
	until := now.Add(r.config.Lease)
	batch, err := r.claim(ctx, now, until)
	if err != nil || len(batch) == 0 {
		return 0, err
	}
	r.last = batch[len(batch)-1]
	f := FinishParams{Relay: r.token, Batch: batch}
	var failures []error
	for _, row := range batch {
		if ctx.Err() != nil || clock.Stale(until, r.config.Clock.Now().Add(r.config.SendTimeout), 0) {
			break // the lease could end during the send
		}
		held := func(d Failure) bool { return d.Group == row.Group }
		if slices.ContainsFunc(f.Failed, held) {
			continue // an earlier event of its group failed, and order comes before speed
		}
		failures = append(failures, r.publish(ctx, row, &f))
	}
	done, err := r.finish(ctx, f)
	return done, errors.Join(append(failures, err)...)
}

// claim asks for a batch, for no longer than a send may take: rows that come later
// could not be sent before their lease ends.
func (r *Relay) claim(ctx context.Context, now, until time.Time) ([]Row, error) {
	ctx, cancel := r.config.Clock.WithTimeout(ctx, r.config.SendTimeout)
	defer cancel()
	return r.store.Claim(ctx, ClaimParams{Relay: r.token, Now: now, Until: until, Limit: r.config.Batch, After: r.last})
}

// send makes an error of a panic: it would end the process again after each restart.
func (r *Relay) send(ctx context.Context, m queue.Message) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &core.Error{Code: core.CodeUnknown, Message: "Send panicked: " + clip.Panic(value)}
		}
	}()
	return r.queue.Send(ctx, m)
}

// publish sends one row and notes in f what became of it.
func (r *Relay) publish(ctx context.Context, row Row, f *FinishParams) error {
	if err := r.config.Check(row.Event); err != nil {
		f.Parked = append(f.Parked, failure(row, err))
		return nil
	}
	sendCtx, cancel := r.config.Clock.WithTimeout(ctx, r.config.SendTimeout)
	err := r.send(sendCtx, queue.Message{ID: row.Installation.Name(row.ID), Group: row.Installation.Name(row.Group), Type: row.Type, Body: row.Body, Trace: row.Trace})
	cancel()
	if err == nil {
		delete(r.turnedAway, row.ID)
		r.lastSent = r.config.Clock.Now()
		r.config.Observe(ObservedSent, row.Event)
		f.Sent = append(f.Sent, row)
		return nil
	}
	r.config.Observe(ObservedFailed, row.Event)
	d, failures := failure(row, err), row.Attempts
	if core.CodeOf(err) == core.CodeUnavailable {
		d.Uncounted = true
		failures += r.turnAway(row.ID)
	} else {
		delete(r.turnedAway, row.ID)
		if r.mustPark(row, err) {
			f.Parked = append(f.Parked, d)
			return nil
		}
	}
	d.NextAt = r.config.Clock.Now().Add(r.waits().Drawn(failures, r.config.Rand))
	f.Failed = append(f.Failed, d)
	return fmt.Errorf("outbox: send %s: %w", row.ID, err)
}

func failure(row Row, cause error) Failure {
	return Failure{Row: row, Reason: clip.Text(cause.Error(), clip.Reason)}
}

// mustPark reports whether a row that failed is parked; see Config.
func (r *Relay) mustPark(row Row, cause error) bool {
	permanent := core.OutcomeOf(cause) == core.NotDone && core.CodeOf(cause) == core.CodePermanent
	alive := !r.lastSent.IsZero() && r.config.Clock.Now().Sub(r.lastSent) < 2*r.config.MaxBackoff
	return permanent || row.Attempts >= r.config.MaxAttempts && (alive || r.failedFor(row.Attempts) >= r.config.DeadLetterAfter)
}

// turnAway notes that the queue took nothing of a row, and returns how often it had
// done so before.
func (r *Relay) turnAway(id string) int {
	before := r.turnedAway[id]
	if len(r.turnedAway) >= maxTurnedAway {
		clear(r.turnedAway)
	}
	r.turnedAway[id] = before + 1
	return before
}

// failedFor is the shortest time from a row's first try to the last of so many.
// Between two tries lies half of a wait at least, or the lease of a relay that died
// with the row.
func (r *Relay) failedFor(attempts int) time.Duration {
	return r.waits().AtLeast(attempts, r.config.Lease)
}

func (r *Relay) waits() backoff.Doubling {
	return backoff.Doubling{Min: r.config.MinBackoff, Max: r.config.MaxBackoff}
}

// finish writes down what became of the batch, in one commit, and returns how many rows are
// done. When that fails they are sent again later, under the same ids and in the same order. It
// outlives a relay that is told to stop.
func (r *Relay) finish(ctx context.Context, f FinishParams) (int, error) {
	ctx, cancel := r.config.Clock.WithTimeout(context.WithoutCancel(ctx), r.config.SendTimeout)
	defer cancel()
	f.Now = r.config.Clock.Now()
	lost, err := r.store.Finish(ctx, f)
	if err != nil {
		return 0, fmt.Errorf("outbox: write down what was sent: %w", err)
	}
	done := 0
	for _, row := range f.Sent {
		if slices.ContainsFunc(lost, row.same) { // another relay's by now
			r.config.Observe(ObservedFenced, row.Event)
			continue
		}
		done++
	}
	for _, d := range f.Parked {
		if !slices.ContainsFunc(lost, d.same) {
			delete(r.turnedAway, d.ID)
			r.config.Observe(ObservedParked, d.Event)
			done++
		}
	}
	return done, nil
}
