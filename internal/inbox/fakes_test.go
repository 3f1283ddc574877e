package inbox

// This file has the queue, the handler, the database and the log of a trace. Each does what trace.does has
// under its name, and succeeds by default.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var errDown = retrytype.Reject(retrytype.CodeUnavailable, "down", nil)

func (tr *trace) behaviour(name string) (does string) {
	tr.locked(func() { does = tr.does[name] })
	return does
}

func sleep(ctx context.Context, duration string) {
	_ = clock.System().Sleep(ctx, must(time.ParseDuration(duration)))
}

func idsOf(deliveries []queue.Delivery) string {
	ids := make([]string, len(deliveries))
	for i, d := range deliveries {
		ids[i] = d.ID
	}
	return strings.Join(ids, " ")
}

// act does what the trace has set for a message or a call, such as "takes 2s and fails".
func (tr *trace) act(ctx context.Context, name string) error {
	for step := range strings.SplitSeq(tr.behaviour(name), " and ") {
		switch verb, argument, _ := strings.Cut(step, " "); verb {
		case "", "succeeds", "succeed", "late":
		case "takes", "take":
			if sleep(ctx, argument); ctx.Err() != nil {
				return retrytype.Reject(retrytype.CodeUnavailable, "interrupted", nil)
			}
		case "hangs": // it ignores its deadline
			sleep(context.Background(), argument)
		case "fails":
			return errors.New("boom")
		case "down":
			return errDown
		case "throttled":
			return &retrytype.Error{Code: retrytype.CodeRateLimited, Message: "throttled", RetryAfter: must(time.ParseDuration(argument))}
		case "conflicts":
			return retrytype.Reject(retrytype.CodeConflict, "conflict", nil)
		case "rejects":
			return retrytype.Reject(retrytype.CodePermanent, "no such account", nil)
		case "unknown": // of its type
			return ErrUnknownType
		case "panics":
			panic("nil map")
		case "stops": // the database
			tr.locked(func() { tr.does["database"] = "down" })
		case "crashes":
			tr.say("the process dies")
			tr.locked(func() { tr.crashed = true })
			return errDown
		default:
			panic("unknown behaviour " + step)
		}
	}
	return nil
}

// handle is the [Handler]. It reports through b as package client does.
func (tr *trace) handle(ctx context.Context, b *Batch) error {
	tr.running.Add(1) // an abandoned handler outlives its round
	defer tr.running.Done()

	first, err := tr.transact(ctx, b)
	if err != nil {
		tr.say("transaction [%s] rolls back: %s", idsOf(b.Deliveries), describe(err))
		return err
	}
	tr.say("transaction [%s] commits", idsOf(b.Deliveries))

	b.First = first
	for _, d := range b.Deliveries {
		tr.locked(func() { tr.inbox[d.ID] = true })
		entry := core.InboxEntry{Consumer: "shop/ledger", Source: "shop", EventID: d.ID, ExpiresAt: time.Now()}
		b.Records = append(b.Records, RowKey(entry))
		if tr.behaviour("commits") != "lost" {
			must(Record(context.WithoutCancel(ctx), tr.DB, []core.InboxEntry{entry}, time.Now()))
		}
	}
	return nil
}

func (tr *trace) transact(ctx context.Context, b *Batch) (first []bool, _ error) {
	if err := b.Lease.Check(ctx, tr.DB); err != nil {
		return nil, err
	}

	b.Together.Store(tr.config.Together)
	for i, d := range b.Deliveries {
		tr.locked(func() { first = append(first, !tr.inbox[d.ID]) })
		if !first[i] {
			continue
		}
		if !tr.config.Together || len(b.Deliveries) == 1 {
			b.Current.Store(&d)
		}
		if err := tr.act(ctx, d.ID); err != nil {
			return nil, err
		}
	}
	b.Together.Store(false)
	b.Current.Store(nil)

	began := time.Now()
	if err := tr.act(ctx, "COMMIT"); err != nil {
		return nil, &TransactionError{Err: err}
	}
	b.Overhead = time.Since(began)
	return first, nil
}

// ignored finds the messages whose ID begins with "other", which stands for a type that has no handler.
func (tr *trace) ignored(ctx context.Context, all []queue.Delivery) (others []queue.Delivery, _ error) {
	for _, d := range all {
		if strings.HasPrefix(d.ID, "other") {
			others = append(others, d)
		}
	}
	return others, tr.act(ctx, "types")
}

func (tr *trace) reportLoss(ctx context.Context, problem string) error {
	return tr.call(ctx, "database", "conflict: "+problem)
}

// observe leaves out what the lines about transactions and rows show already.
func (tr *trace) observe(event string, d queue.Delivery) {
	if event == ObservedDuplicate || event == ObservedSkipped || event == ObservedLate {
		tr.say("%s: %s", event, d.ID)
	}
}

// call does what the trace has set for name, and shows the call with its error.
func (tr *trace) call(ctx context.Context, name, text string) error {
	err := tr.act(ctx, name)
	if err != nil {
		text += " fails"
	}
	tr.say("%s", text)
	return err
}

type fakeQueue struct{ tr *trace }

func (q fakeQueue) Features() queue.Features { return q.tr.features }

func (fakeQueue) Receive(ctx context.Context, _ string, _ int, _ time.Duration) ([]queue.Delivery, error) {
	return ctx.Value(deliveriesKey{}).([]queue.Delivery), nil
}

func (q fakeQueue) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	return q.tr.call(ctx, "nacks", fmt.Sprintf("nack %s for %v", d.ID, delay))
}

func (q fakeQueue) Extend(_ context.Context, deliveries ...queue.Delivery) (bool, error) {
	q.tr.say("extend %s", idsOf(deliveries))
	return true, nil
}

func (fakeQueue) Lag(context.Context, string) (int64, error) { return 0, nil }

func (q fakeQueue) ack(ctx context.Context, text string) (bool, error) {
	return q.tr.behaviour("acks") != "late", q.tr.call(ctx, "acks", "ack "+text)
}

type fakeBroker struct{ fakeQueue }

func (b fakeBroker) Ack(ctx context.Context, deliveries ...queue.Delivery) (bool, error) {
	return b.ack(ctx, idsOf(deliveries))
}

type fakeLocalQueue struct {
	fakeQueue
	onShard bool
}

// Ack shows the table of each proof, unless that is the message's own inbox row.
func (l fakeLocalQueue) Ack(ctx context.Context, proofs map[string]Proof, deliveries []queue.Delivery) (bool, error) {
	var parts []string
	for _, d := range deliveries {
		switch proof, ok := proofs[d.Receipt]; {
		case !ok:
			parts = append(parts, d.ID+" (no proof)")
		case proof.Row.Table == deadLetters.Schema:
			parts = append(parts, d.ID+" (if its dead letter exists)")
		case proof.Row.Values()[2].Text != d.ID:
			parts = append(parts, d.ID+" (with another message's proof)")
		default:
			parts = append(parts, d.ID)
		}
	}
	return l.ack(ctx, strings.Join(parts, " "))
}

func (l fakeLocalQueue) Return(ctx context.Context, deliveries []queue.Delivery) error {
	text := "return"
	for _, d := range deliveries {
		text += fmt.Sprintf(" %s@%d", d.ID, d.Attempt)
	}
	return l.tr.call(ctx, "nacks", text)
}

func (l fakeLocalQueue) Lease(d queue.Delivery) *Lease {
	current := func(store.Row) bool { return l.tr.behaviour("lease") != "lost before "+d.ID }
	return &Lease{Key: RowKey(core.InboxEntry{}), Current: current}
}

func (l fakeLocalQueue) OnShard() bool { return l.onShard }

// faultyDB holds the failure rows and the dead letters. A trace can fail all updates, or those with one name.
type faultyDB struct {
	store.DB
	tr *trace
}

func (db faultyDB) Update(ctx context.Context, op store.Op) error {
	var crashed bool
	if db.tr.locked(func() { crashed = db.tr.crashed }); crashed {
		return errDown
	}
	if err := errors.Join(db.tr.act(ctx, "database"), db.tr.act(ctx, op.Name)); err != nil {
		return err
	}
	return db.DB.Update(ctx, op)
}

// nothingQueued is the database's queue of a subscription at a broker.
type nothingQueued struct{ scheduler.Source }

func (nothingQueued) Retry(context.Context, string) error { return nil }

func (nothingQueued) Find(context.Context, string) (scheduler.Entry, error) {
	return scheduler.Entry{}, scheduler.ErrNotFound
}

// traceLog shows the level and the first clause of each line.
type traceLog struct{ tr *trace }

func (traceLog) Enabled(context.Context, slog.Level) bool { return true }
func (l traceLog) WithAttrs([]slog.Attr) slog.Handler     { return l }
func (l traceLog) WithGroup(string) slog.Handler          { return l }

func (l traceLog) Handle(_ context.Context, r slog.Record) error {
	clause, _, _ := strings.Cut(r.Message, ";")
	l.tr.say("%s %s", r.Level, clause)
	return nil
}
