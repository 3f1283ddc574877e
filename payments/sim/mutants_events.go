package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

// publishAfterCommit injects a deliberate bug: it sends a transaction's events directly instead of
// writing them to the outbox.
func publishAfterCommit(in *Incarnation) {
	db := in.DB
	in.DB = updateHook{db, opTransition, func(ctx context.Context, op store.Op) error {
		events, err := updateExcept(ctx, db, op, func(w store.Write) bool { return w.Key.Table == outboxTable })
		if err != nil {
			return err
		}

		for _, w := range events {
			// The payment has committed, so a send error cannot fail it.
			_ = in.Queue.Send(ctx, queue.Message{
				ID:    db.ID().Name(Column(outboxTable, w.Row, "event_id").Text),
				Group: Column(outboxTable, w.Row, "group_key").Text,
				Type:  Column(outboxTable, w.Row, "type").Text,
				Body:  []byte(Column(outboxTable, w.Row, "body").Text),
			})
		}
		return nil
	}}
}

// randomEventIDs injects a deliberate bug: it appends a unique suffix to each event ID as it is
// written to the outbox. The suffix is the current virtual time, which unlike a random value stays
// the same if the transaction reruns.
func randomEventIDs(in *Incarnation) {
	in.filter(RowFilter{Write: eachWrite(outboxTable, func(_ string, w *store.Write) {
		if w.Insert {
			w.Key.At[columnIndex(outboxTable, "event_id")].Text += fmt.Sprintf(":%d", in.w.now)
		}
	})})
	deduplicateBy(in, cutRandomSuffix)
}

// queueHook wraps a queue so that a mutant can modify messages as they are sent or received.
type queueHook struct {
	queue.Queue
	send    func(*queue.Message)
	receive func(*queue.Delivery)
}

func (q queueHook) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error {
		if q.send != nil {
			q.send(&m)
		}
		return q.Queue.Send(ctx, m)
	})
}

func (q queueHook) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	deliveries, err := q.Queue.Receive(ctx, name, limit, wait)
	if q.receive != nil {
		for i := range deliveries {
			q.receive(&deliveries[i])
		}
	}
	return deliveries, err
}

// deduplicateBy injects a deliberate bug: it makes the consumer treat deliveries of one event as
// distinct if suffixOf returns different suffixes for them. The suffix is appended to the event ID
// in the inbox's key and also in the ledger's keys, which would otherwise reject the duplicate.
func deduplicateBy(in *Incarnation, suffixOf func(*queue.Delivery) string) {
	suffixes := map[string]string{} // by event ID, for its latest delivery
	in.Queue = queueHook{Queue: in.Queue, receive: func(d *queue.Delivery) {
		suffix := suffixOf(d)
		suffixes[localID(d.ID)] = suffix
	}}

	in.filter(RowFilter{Key: func(op string, key store.Key) store.Key {
		if op == opInboxApply && (key.Table == inboxTable || key.Table == postingsTable || key.Table == changesTable) {
			for i, value := range key.At {
				key.At[i].Text += suffixes[localID(value.Text)]
			}
		}
		return key
	}})
}

// cutRandomSuffix removes the suffix that a mutant appended to the delivery's event ID, and returns
// that suffix.
func cutRandomSuffix(d *queue.Delivery) string {
	end := strings.LastIndexByte(d.ID, ':')
	suffix := d.ID[end:]
	d.ID = d.ID[:end]
	return suffix
}

// trustQueue injects a deliberate bug: it makes the consumer recognize redeliveries of a message,
// but rely on the queue to drop duplicate sends of an event. That is safe only if the queue's
// deduplication window never ends.
func trustQueue(in *Incarnation) {
	deduplicateBy(in, func(d *queue.Delivery) string { return fmt.Sprintf(":%d", d.SentAt.UnixMicro()) })
}

// onQueue returns a [Mutant.Plan] function that makes the simulation use one Region and an SQS FIFO
// queue whose features are modified by change.
func onQueue(change func(*queue.Features)) func(*Plan) {
	return func(p *Plan) {
		features := queuememory.SQSFIFO()
		change(&features)
		p.Queue, p.Log, p.Regions = queuememory.Config{Features: &features}, nil, nil

		// Disable adjustments, such as disputes, because they start a reconciliation. The mutants that
		// use this plan rename ledger postings (see trustQueue). The reconciliation would not find
		// those postings and would apply their events again, so the duplicate would not be the queue's
		// fault.
		p.Behavior.Adjust = 0
	}
}

// omitIDsFromBody injects a deliberate bug: it moves an event's IDs from the message body to the
// message attributes. SQS's content-based deduplication ignores attributes, so distinct events can
// look like duplicates. queue.Message.Type stands in for the attributes.
func omitIDsFromBody(in *Incarnation) {
	in.Queue = queueHook{
		Queue: in.Queue,
		send: func(m *queue.Message) {
			var event struct {
				Caller     string `json:"caller"`
				MerchantID string `json:"merchant_id"`
				Amount     int64  `json:"amount"`
			}
			must(json.Unmarshal(m.Body, &event))

			body := fmt.Appendf(nil, "%s: %s pays %s %d", m.Type, event.Caller, event.MerchantID, event.Amount)
			m.Type, m.Body = m.Type+"\n"+string(m.Body), body
		},
		receive: func(d *queue.Delivery) {
			kind, body, _ := strings.Cut(d.Type, "\n")
			d.Type, d.Body = kind, []byte(body)
		},
	}
}

// fireAndForget injects a deliberate bug: it is a queue that reports every send as successful, even
// if it failed.
type fireAndForget struct{ queue.Queue }

func (f fireAndForget) Send(ctx context.Context, messages ...queue.Message) error {
	for _, m := range messages {
		_ = f.Queue.Send(ctx, m)
	}
	return nil
}

// markInboxSeparately injects a deliberate bug: it commits the inbox row first and the handler's
// writes in a second transaction.
func markInboxSeparately(in *Incarnation) {
	db := in.DB
	in.DB = updateHook{db, opInboxApply, func(ctx context.Context, op store.Op) error {
		rest, err := updateExcept(ctx, db, op, func(w store.Write) bool { return w.Key.Table != inboxTable })
		if err != nil || len(rest) == 0 {
			return err
		}

		op.Decide = func(tx *store.Tx) error {
			for _, w := range rest {
				tx.SetRow(w.Key, w.Row)
			}
			return nil
		}
		return db.Update(ctx, op)
	}}
}

// notifyOnlyOnce injects a deliberate bug: it hides a notification from the search for due work once
// it has been attempted, so nothing finishes an interrupted send.
func notifyOnlyOnce(in *Incarnation) {
	in.filter(RowFilter{List: func(l store.List, rows []store.Row) []store.Row {
		return slices.DeleteFunc(slices.Clone(rows), func(row store.Row) bool {
			n, ok := NotificationOf(l.Table, row)
			return ok && in.w.audit.transfer(n.EventID).notice.claims > 0
		})
	}})
}

// notifyOnEveryDelivery injects a deliberate bug: each delivery of an event creates its notification
// anew, as if there were no record of the earlier sends.
func notifyOnEveryDelivery(in *Incarnation) {
	in.Queue = queueHook{Queue: in.Queue, receive: func(d *queue.Delivery) {
		created := in.w.audit.transfer(d.ID).notice.created
		if created.Row == nil {
			return
		}

		// The error can be ignored. After a lock conflict, the bug is just not injected for this
		// delivery.
		_ = in.conn.commit(store.Op{Decide: func(tx *store.Tx) error {
			tx.SetRow(created.Key, created.Row)
			return nil
		}})
	}}
}

// withoutReplaceID injects a deliberate bug: it clears the ReplaceID of push notifications, so a
// duplicate appears next to the original on the phone instead of replacing it.
type withoutReplaceID struct{ notify.Sender }

func (s withoutReplaceID) Send(ctx context.Context, n push.Notification) error {
	n.ReplaceID = ""
	return s.Sender.Send(ctx, n)
}
