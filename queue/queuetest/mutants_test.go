package queuetest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

var dedupMutants = []mutant{
	{"no dedup at all", "Dedup_DropsDuplicate", fault{deliver: asSent, send: renamed(func(q *state, m *queue.Message) {
		m.ID = fmt.Sprintf("%s#%d", m.ID, len(q.sent))
	})}.open},
	{"the id expires at the ack", "Dedup_OutlivesAck", fault{deliver: asSent, send: renamed(func(q *state, m *queue.Message) {
		m.ID = fmt.Sprintf("%s#%d", m.ID, q.count[m.ID])
	}), ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
		q.count[d.ID]++
		return q.Ack(ctx, d)
	}}.open},
	{"duplicates extend the window", "Dedup_WindowIsFixed", fault{does: func(f *queue.Features) { f.DedupExtends = true }}.open},
	{"the window is too short", "Dedup_WindowIsFixed",
		fault{does: func(f *queue.Features) { f.DedupWindow = f.DedupWindow * 99 / 100 }}.open},
	{"the window never ends", "Dedup_WindowIsFixed", fault{does: func(f *queue.Features) { f.DedupWindow *= 1000 }}.open},
	{"bodies are compared instead of ids", "Dedup_IgnoresBody", fault{byContent: true}.open},
	{"the id is unique in its group only", "Dedup_Scope", fault{does: func(f *queue.Features) { f.DedupScope = queue.DedupPerGroup }}.open},
	{"a duplicate is an error", "Dedup_DropsDuplicate", fault{send: func(ctx context.Context, q *state, m queue.Message) error {
		if q.count[m.ID]++; q.count[m.ID] > 1 {
			return retrytype.Reject(retrytype.CodeConflict, "seen before", nil)
		}
		return q.Send(ctx, m)
	}}.open},
	{"the id is recorded before the message is stored", "Send_RejectsOversized",
		fault{send: func(ctx context.Context, q *state, m queue.Message) error {
			if q.count[m.ID] > 0 && len(m.Body) <= largest {
				return nil
			}
			err := q.Send(ctx, m)
			if err != nil {
				q.count[m.ID]++
			}
			return err
		}}.open},
}

var groupMutants = []mutant{
	{"groups are ignored", "Group_KeepsOrderOnRedelivery",
		fault{deliver: asSent, send: renamed(func(_ *state, m *queue.Message) { m.Group = "of " + m.ID })}.open},
	{"one message blocks all groups", "Group_DoesNotBlockOthers",
		fault{deliver: asSent, send: renamed(func(_ *state, m *queue.Message) { m.Group = "all" })}.open},
	{"a delayed message blocks all groups", "Nack_DelaysNoOtherGroup",
		fault{receive: func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error) {
			if q.count["minutes"] > 0 {
				return nil, nil
			}
			return q.take(ctx, limit)
		}, nack: func(ctx context.Context, q *state, d queue.Delivery, delay time.Duration) error {
			q.count["minutes"] = int(delay.Minutes())
			return q.Nack(ctx, d, delay)
		}}.open},
	{"a nacked message goes to the end of its group", "Group_KeepsOrderOnRedelivery",
		fault{deliver: asSent, nack: func(ctx context.Context, q *state, d queue.Delivery, _ time.Duration) error {
			again := d.Message
			again.ID = fmt.Sprintf("%s again %d", d.ID, len(q.sent))
			q.sent[again.ID] = d.Message
			_, err := q.Ack(ctx, d)
			return errors.Join(err, q.Send(ctx, again))
		}}.open},
	{"groups with alike names are one", "Send_PreservesUnusualNames",
		fault{send: changed(func(m *queue.Message) { m.Group = strings.ReplaceAll(m.Group, ".", "_") })}.open},
	{"ids are trimmed", "Send_PreservesUnusualNames", fault{send: changed(func(m *queue.Message) { m.ID = strings.TrimSpace(m.ID) })}.open},
}

var receiptMutants = []mutant{
	{"an unacked message never comes again", "Visibility_Redelivers", fault{does: func(f *queue.Features) { f.Visibility *= 1000 }}.open},
	{"an unacked message comes again too early", "Visibility_Redelivers",
		fault{does: func(f *queue.Features) { f.Visibility = f.Visibility * 9 / 10 }}.open},
	{"a stale receipt finishes the message", "Receipt_StaleIsIgnored",
		fault{deliver: noteReceipt, ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
			d.Receipt = q.receipts[d.ID]
			return q.Ack(ctx, d)
		}}.open},
	{"a stale ack reports true", "Receipt_StaleIsIgnored",
		fault{ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
			_, err := q.Ack(ctx, d)
			return err == nil, err
		}}.open},
	{"every ack of a delivery reports true", "Receipt_UsedIsIgnored",
		fault{ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
			deleted, err := q.Ack(ctx, d)
			if deleted {
				q.count[d.Receipt]++
			}
			return q.count[d.Receipt] > 0, err
		}}.open},
	{"an ack never reports true", "Ack_RemovesMessage", fault{ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
		_, err := q.Ack(ctx, d)
		return false, err
	}}.open},
	{"a stale receipt makes the message due", "Receipt_StaleIsIgnored",
		fault{deliver: noteReceipt, nack: func(ctx context.Context, q *state, d queue.Delivery, delay time.Duration) error {
			d.Receipt = q.receipts[d.ID]
			return q.Nack(ctx, d, delay)
		}}.open},
	{"a used receipt is an error", "Receipt_UsedIsIgnored", fault{ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
		if q.count[d.Receipt]++; q.count[d.Receipt] > 1 {
			return false, retrytype.Reject(retrytype.CodeNotFound, "no such receipt", nil)
		}
		return q.Ack(ctx, d)
	}}.open},
	{"an ack does nothing", "Ack_RemovesMessage", fault{ack: func(_ context.Context, _ *state, _ queue.Delivery) (bool, error) {
		return true, nil
	}}.open},
	{"a nack ignores the delay", "Nack_DelaysMessage", fault{nack: func(ctx context.Context, q *state, d queue.Delivery, _ time.Duration) error {
		return q.Nack(ctx, d, 0)
	}}.open},
	{"a nack waits for the timeout", "Nack_WithoutDelay",
		fault{nack: func(_ context.Context, _ *state, _ queue.Delivery, _ time.Duration) error {
			return nil
		}}.open},
	{"the delay of a nack ends with the timeout", "Nack_DelaysMessage",
		fault{nack: func(ctx context.Context, q *state, d queue.Delivery, delay time.Duration) error {
			return q.Nack(ctx, d, min(delay, time.Second))
		}}.open},
	{"the attempt is always the first", "Attempt_CountsDeliveries", fault{deliver: func(_ *state, d *queue.Delivery) { d.Attempt = 1 }}.open},
}

var messageMutants = []mutant{
	{"an acked message is lost when its group is busy", "Group_KeepsOrder", fault{send: func(ctx context.Context, q *state, m queue.Message) error {
		if q.count[m.Group]++; q.count[m.Group] == 11 {
			return nil
		}
		return q.Send(ctx, m)
	}}.open},
	{"white space around a body is lost", "Send_PreservesBody", fault{send: changed(func(m *queue.Message) { m.Body = bytes.TrimSpace(m.Body) })}.open},
	{"a body must be text", "Send_PreservesBody", fault{send: changed(func(m *queue.Message) { m.Body = bytes.ToValidUTF8(m.Body, []byte("?")) })}.open},
	{"the sender's buffer is kept", "Send_PreservesBody", fault{send: func(ctx context.Context, q *state, m queue.Message) error {
		q.sent[m.ID] = m
		return q.Send(ctx, m)
	}, deliver: func(q *state, d *queue.Delivery) { d.Body = q.sent[d.ID].Body }}.open},
	{"the type is lost", "Send_Delivers", fault{deliver: func(_ *state, d *queue.Delivery) { d.Type = "" }}.open},
	{"the trace is lost", "Send_Delivers", fault{deliver: func(_ *state, d *queue.Delivery) { d.Headers = nil }}.open},
	{"the limit is ignored", "Receive_RespectsLimit", fault{receive: func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error) {
		return q.take(ctx, 2*limit)
	}}.open},
	{"too large is cut", "Send_RejectsOversized",
		fault{send: changed(func(m *queue.Message) { m.Body = m.Body[:min(len(m.Body), largest)] })}.open},
	{"too large is unknown", "Send_RejectsOversized", fault{send: func(ctx context.Context, q *state, m queue.Message) error {
		if err := q.Send(ctx, m); err != nil {
			return errors.New(err.Error()) // its outcome is lost
		}
		return nil
	}}.open},
	{"a message without a group is accepted", "Send_RequiresIDAndGroup", fault{send: changed(func(m *queue.Message) { m.Group = cmp.Or(m.Group, "none") })}.open},
	{"a receive whose context ended takes messages with it", "Context_CancelLosesNothing",
		fault{receive: func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error) {
			ds, err := q.take(context.WithoutCancel(ctx), limit)
			if ctx.Err() != nil {
				return nil, err
			}
			return ds, err
		}}.open},
	{"nothing due is an error", "Receive_EmptyIsNotError", fault{receive: func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error) {
		ds, err := q.take(ctx, limit)
		if err == nil && len(ds) == 0 {
			err = retrytype.Reject(retrytype.CodeNotFound, "nothing is due", nil)
		}
		return ds, err
	}}.open},
}

// featureMutants declare a feature that they lack.
var featureMutants = []mutant{
	{"declares a window and has none", "Dedup_DropsDuplicate", fault{does: func(f *queue.Features) { f.DedupWindow = 0 }}.open},
	{"declares a window that outlives the ack", "Dedup_OutlivesAck", fault{does: func(f *queue.Features) { f.DedupEndsAtAck = true }}.open},
	{"declares that duplicates extend the window", "Dedup_WindowExtends", fault{
		declares: func(f *queue.Features) { f.DedupExtends = true },
		does:     func(f *queue.Features) { f.DedupExtends = false },
	}.open},
	{"declares one at a time and has no order", "Group_HasOneReceiver", fault{does: func(f *queue.Features) { f.Order = queue.Unordered }}.open},
	{"declares one at a time and has several in flight", "Group_HasOneReceiver", fault{does: func(f *queue.Features) { f.Order = queue.Ordered }}.open},
	{"declares order and delivers the newest first", "Group_KeepsOrder", fault{
		declares: func(f *queue.Features) { f.Order = queue.Ordered },
		receive: func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error) {
			ds, err := q.take(ctx, 100)
			for ; len(ds) > limit; ds = ds[1:] {
				err = errors.Join(err, q.Nack(ctx, ds[0], 0))
			}
			return ds, err
		},
	}.open},
	{"declares a delay and has none", "Nack_DelaysMessage", fault{does: func(f *queue.Features) { f.MaxNackDelay = 0 }}.open},
	{"declares a longer delay than it has", "Nack_DelaysMessage", fault{does: func(f *queue.Features) { f.MaxNackDelay = time.Second }}.open},
	{"declares that a delivery can be extended", "Extend_KeepsDelivery", fault{does: func(f *queue.Features) { f.ExtendsVisibility = false }}.open},
	{"declares a longer visibility timeout than it has", "Visibility_Redelivers",
		fault{does: func(f *queue.Features) { f.Visibility /= 2 }}.open},
	{"declares a larger body than it takes", "Send_RejectsOversized", fault{does: func(f *queue.Features) { f.MaxMessageBytes-- }}.open},
}

var restartMutants = []mutant{
	{"a restart loses the messages", "Restart_KeepsMessages", fault{volatile: true}.open},
	{"a restart loses the ids of finished messages", "Restart_KeepsDedupWindow",
		fault{volatile: true, send: func(ctx context.Context, q *state, m queue.Message) error {
			q.backup = append(q.backup, m)
			return q.Send(ctx, m)
		}, ack: func(ctx context.Context, q *state, d queue.Delivery) (bool, error) {
			q.backup = slices.DeleteFunc(q.backup, func(m queue.Message) bool { return m.ID == d.ID })
			return q.Ack(ctx, d)
		}}.open},
}

// changed modifies each message before sending it.
func changed(change func(*queue.Message)) func(context.Context, *state, queue.Message) error {
	return func(ctx context.Context, q *state, m queue.Message) error {
		change(&m)
		return q.Send(ctx, m)
	}
}

// renamed sends under another id or group, which asSent hides from receivers.
func renamed(rename func(*state, *queue.Message)) func(context.Context, *state, queue.Message) error {
	return func(ctx context.Context, q *state, m queue.Message) error {
		inner := m
		if m.ID != "" && m.Group != "" { // keep invalid messages invalid
			rename(q, &inner)
			if _, known := q.sent[inner.ID]; !known {
				q.sent[inner.ID] = m
			}
		}
		return q.Send(ctx, inner)
	}
}

func asSent(q *state, d *queue.Delivery) {
	if m, ok := q.sent[d.ID]; ok {
		d.ID, d.Group = m.ID, m.Group
	}
}

// noteReceipt records the latest receipt of each message.
func noteReceipt(q *state, d *queue.Delivery) { q.receipts[d.ID] = d.Receipt }
