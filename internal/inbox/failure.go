package inbox

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// failure is the state of a message that has failed or was redelivered, until it is acknowledged.
// The queue keeps the message. This row lets every replica and operator see its attempts.
type failure struct {
	consumer, id string
	group        string
	body         []byte // at most maxShown bytes
	headers      []byte // only core.CallerHeader, for the report of an erasure

	scheduler.Item // Owner is set while an attempt runs

	position   string // as in queue.Delivery
	crashes    int    // consecutive attempts that never ended
	timedOut   bool   // the last attempt exceeded the handler's timeout
	hurried    bool   // the previous message of its group used up its attempts
	deadReason string // if set, the message is dead-lettered with this reason
	updatedAt  time.Time
}

// awaitsDeadLetter reports whether the policy or an operator has given up on the message. It gets no
// more attempts, and the worker that holds it or next receives it stores it as a dead letter.
func (f *failure) awaitsDeadLetter() bool { return f.deadReason != "" }

// maxShown is how many bytes of a failing message's body operators can see.
const maxShown = 16 << 10

var failures = store.NewTable("inbox_failures", func(f *failure, c *store.Columns) {
	store.Text(c, "consumer", &f.consumer)
	store.Text(c, "id", &f.id)
	c.Key()
	store.Text(c, "group_key", &f.group)
	c.Bytes("body", &f.body)
	c.Bytes("headers", &f.headers)
	c.Changes()
	store.Raw(c, "position", &f.position)
	store.Int(c, "crashes", &f.crashes)
	c.Bool("timed_out", &f.timedOut)
	c.Bool("hurried", &f.hurried)
	store.Text(c, "verdict", &f.deadReason)
	c.Time("updated_at", &f.updatedAt)
	f.Columns(c)
}, store.Index{Name: "age", By: []string{"updated_at"}}).Expires(store.Expiry{Index: "age", After: 7 * 24 * time.Hour})

// failureID returns a readable ID that differs between messages with the same queue.Message.ID.
func (r Records) failureID(m queue.Message) string {
	return retrytype.EscapeID(m.Type + ":" + withoutInstallation(m.ID) + "~" + r.contentDigest(m))
}

func withoutInstallation(name string) string {
	if _, local, ok := retrytype.CutInstallation(name); ok {
		return local
	}
	return name
}

func (r Records) failureKey(id string) store.Key {
	return failures.At(store.S(r.Name()), store.S(id))
}

// record applies change to the failure row of d, and creates the row if necessary.
func (c *Consumer) record(
	ctx context.Context, op string, d queue.Delivery, change func(*failure, time.Time),
) (*failure, error) {
	ctx, cancel := c.withCallTimeout(ctx)
	defer cancel()

	id, now := c.records.failureID(d.Message), c.config.Clock.Now().Truncate(clock.Precision)
	key := c.records.failureKey(id)
	return store.UpdateResult(ctx, store.Named(c.records.DB, op), now, func(tx *store.Tx) (*failure, error) {
		f := failures.Get(tx, key.Values()...)
		if f == nil {
			// A first delivery writes no row before it runs, so a new row starts at one attempt.
			f = &failure{consumer: c.records.Name(), id: id, body: d.Body[:min(len(d.Body), maxShown)]}
			f.group, f.Tries = core.StorableGroup(withoutInstallation(d.Group)), 1

			headers := map[string]string{}
			core.CallersIn(d.Headers).AddTo(headers)
			f.headers = core.EncodeHeaders(headers)
		}
		f.position, f.updatedAt = d.Position, now
		change(f, now)
		failures.Put(tx, f)
		return f, nil
	}, key)
}

// forget deletes the failure row of d. After an error, the row is left to expire.
func (c *Consumer) forget(ctx context.Context, d queue.Delivery) error {
	ctx, cancel := c.withCallTimeout(ctx)
	defer cancel()

	key := c.records.failureKey(c.records.failureID(d.Message))
	return c.records.DB.Update(ctx, store.Op{Name: "inbox.forget", Decide: func(tx *store.Tx) error {
		failures.Drop(tx, key.Values()...)
		return nil
	}})
}

// Work implements scheduler.Source for a subscription. It shows the failing messages of any queue,
// and the waiting ones if they are in the database.
type Work struct {
	*scheduler.PauseSwitch
	Records Records
	Queued  scheduler.Source // the subscription's messages in the database
}

func (w Work) entry(f *failure) scheduler.Entry {
	e := scheduler.Entry{
		ID:        f.id,
		State:     scheduler.Retrying,
		Tenant:    f.group,
		Input:     f.body,
		Attempts:  f.Tries,
		History:   f.History(),
		NextAt:    f.NextAt,
		CanCancel: true,

		DeliveredAt: f.updatedAt,
	}
	if f.Until.After(e.NextAt) {
		e.NextAt = f.Until
	}
	if f.Leased(w.Scheduler.Clock.Now(), 0) {
		e.State = scheduler.Running
	}
	return e
}

// Each implements scheduler.Source.
func (w Work) Each(ctx context.Context, state scheduler.State, visit func(scheduler.Entry) bool) error {
	// Messages that have not been attempted have no failure row, so only the queue can list them.
	if state == scheduler.Waiting || state == scheduler.Scheduled {
		return w.Queued.Each(ctx, state, visit)
	}

	examined := 0
	list := store.List{Prefix: []store.Value{store.S(w.Records.Name())}, Limit: 100}
	return failures.Each(ctx, w.Records.DB, list, func(f *failure) bool {
		e := w.entry(f)
		examined++

		// A canceled message keeps its row until its next delivery, but it will not be retried.
		listed := e.State == state && !f.awaitsDeadLetter()
		if listed && !visit(e) {
			return false
		}
		return examined < scheduler.MaxListed
	})
}

// Find implements scheduler.Source.
func (w Work) Find(ctx context.Context, id string) (scheduler.Entry, error) {
	f, err := failures.Find(ctx, w.Records.DB, w.Records.failureKey(id).Values()...)
	if err != nil {
		return scheduler.Entry{}, err
	}
	if f == nil || f.awaitsDeadLetter() {
		return w.Queued.Find(ctx, id)
	}
	return w.entry(f), nil
}

// Retry implements scheduler.Source. A broker redelivers the message within a minute.
func (w Work) Retry(ctx context.Context, id string) error { return w.release(ctx, id, "") }

// Cancel implements scheduler.Source: the next delivery of a failing message dead-letters it.
func (w Work) Cancel(ctx context.Context, id, actor, reason string) error {
	return w.release(ctx, id, clip.Text("canceled by "+actor+": "+reason, clip.Reason))
}

var errNotFailing = store.Invalid("only a message that has failed can be retried or canceled")

// release makes a failing message due now. With a deadReason, its next delivery dead-letters it
// instead of running the handler.
func (w Work) release(ctx context.Context, id, deadReason string) error {
	key, now := w.Records.failureKey(id), w.Scheduler.Clock.Now()
	named := store.Named(w.Records.DB, "inbox.release")
	position, err := store.UpdateResult(ctx, named, now, func(tx *store.Tx) (string, error) {
		f := failures.Get(tx, key.Values()...)
		switch {
		case f == nil || f.awaitsDeadLetter():
			return "", scheduler.ErrNotFound
		case f.Leased(now, 0):
			return "", scheduler.ErrRunning
		}
		f.NextAt = now
		f.deadReason = deadReason
		f.updatedAt = now
		failures.Put(tx, f)
		return f.position, nil
	}, key)

	// Distinguish a message that does not exist from one that is queued but has not failed.
	if errors.Is(err, scheduler.ErrNotFound) {
		if _, err := w.Queued.Find(ctx, id); err != nil {
			return err
		}
		return errNotFailing
	}
	if err != nil {
		return err
	}

	// If the message is in the database's queue, make it due there too. An error is harmless: the
	// change above then takes effect at the message's next redelivery.
	_ = w.Queued.Retry(ctx, position)
	return nil
}
