package story

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// reminder is the deduplication key of an overdue-invoice reminder. It consists of the recipient,
// the message template and the order.
const reminder = "u1:overdue:order-42"

// capLength is the period over which reminders count towards the limit on how many one recipient
// may get (the frequency cap).
const capLength = 7 * 24 * time.Hour

// unreachableDB is a database whose every call fails.
type unreachableDB struct{ store.DB }

var errUnreachable = retrytype.Reject(retrytype.CodeUnavailable, "the simulated database is unreachable", nil)

func (unreachableDB) Update(context.Context, store.Op) error { return errUnreachable }

func (unreachableDB) Read(context.Context, ...store.Key) ([]store.Row, error) {
	return nil, errUnreachable
}

func (unreachableDB) List(context.Context, store.List) ([]store.Row, error) {
	return nil, errUnreachable
}

// reminderCap is the number of reminders that a recipient may get within capLength.
const reminderCap = 3

// billing is a service that sends reminders through a notifier with a window and a cap.
type billing struct {
	st       *stage
	p        *sim.Process
	run      string        // "cache up" or "cache down"
	phone    notify.Sender // nil if the run is only there for comparison
	client   *retryproof.Client[*store.Tx]
	notifier *notify.Notifier[*store.Tx]

	sent, probes int // the messages that reached the provider
}

// runReminders requests the same reminder twice with a working deduplication cache, and then twice
// with an unreachable one. The recipient's frequency cap is kept in a separate database.
func runReminders(st *stage) {
	st.recordErr(remindTwice(st, "cache up", newDB()))
	st.recordErr(remindTwice(st, "cache down", unreachableDB{newDB()}))
}

// remindTwice requests the same reminder twice, with cache as the deduplication store. It records
// under name how many reminders were sent, and how many counted against the recipient's limit.
func remindTwice(st *stage, name string, cache store.DB) error {
	b, err := newBilling(st, cache)
	if err != nil {
		return err
	}
	defer b.p.Kill()

	// As in other branches, the phone shows only what happens without the safeguard.
	b.run = name
	if _, isDown := cache.(unreachableDB); !isDown {
		b.phone = nil
	}

	began := st.w.Now()
	for i, at := range []time.Duration{0, st.p.RemindAgainAt} {
		request := fmt.Sprintf("%s, request %d", name, i+1)
		st.runAt(began+at, func() {
			st.addLine("billing", request, "ask", "%s: %s", request, reminder)
			b.request(notify.Message{
				Key:      notify.Key{To: buyer, EventID: fmt.Sprint("reminder-", i+1)},
				DedupKey: reminder,
				Title:    "Payment due",
				Body:     "Your invoice is overdue for order " + order,
			})
		})
	}

	// To measure how much of the recipient's limit the reminders have used, send as many unrelated
	// messages (probes) as the whole limit allows. The number that get through is the unused part.
	for i := range reminderCap {
		probe := notify.Message{Key: notify.Key{To: buyer, EventID: fmt.Sprint("probe-", i)}, Type: "probe"}
		st.runAt(st.w.Now()+time.Second, func() { b.request(probe) })
	}
	st.runUntil(st.w.Now() + time.Second)

	st.setFinal(name+": reminders sent", b.sent)
	st.setFinal(name+": counted against the cap", reminderCap-b.probes)
	return nil
}

// newBilling starts a service that sends reminders. It deduplicates them in cache, and limits how
// many each recipient gets.
func newBilling(st *stage, cache store.DB) (*billing, error) {
	p, d := st.w.AddProcess("w1")
	b := &billing{st: st, p: p, phone: d.Push}

	db := store.Portable(newDB())
	config := retryproof.Config{Service: "billing", Clock: d.Clock, Rand: d.Rand, Logger: d.Logger, Observer: b}
	var err error
	if b.client, err = retryproof.New(db, config); err != nil {
		return nil, err
	}

	b.notifier, err = notify.New(b.client, "reminders", notify.Config{
		Channels: map[string]notify.Channel{"push": notify.DirectChannel(b)},
		Dedup:    notify.Dedup{DB: cache, Window: st.p.RemindWindow},
		Cap:      notify.Cap{DB: newDB(), Limit: reminderCap, Period: capLength},
	})
	return b, err
}

// request adds the message m to the notifier, and runs the background tasks twice: once to check m
// against the deduplication window and the recipient's limit, and once to send it.
func (b *billing) request(m notify.Message) {
	add := func(ctx context.Context, tx *store.Tx) error { return b.notifier.Add(ctx, tx, m) }
	b.st.w.Go(b.p, 0, func() {
		b.st.recordErr(b.client.Transact(background, add))
		for _, task := range slices.Repeat(extend.Tasks(b.client), 2) {
			_, err := task.RunOnce(background)
			b.st.recordErr(err)
		}
	})
}

// Send implements notify.Sender. Probes do not reach the phone.
func (b *billing) Send(ctx context.Context, n push.Notification) error {
	if n.Type == "probe" {
		b.probes++
		return nil
	}
	b.sent++
	if b.phone == nil {
		b.st.addLine("w1", "reminder", "remind", "%s: sends the reminder, to another phone", b.run)
		return nil
	}
	b.st.addLine("w1", "reminder", "push", "%s: pushes", b.run)
	return b.phone.Send(ctx, n)
}

// Observe implements retryproof.Observer. It adds the decisions of the window to the timeline.
func (b *billing) Observe(o retryproof.Observation) {
	if o.Component != "notify" {
		return
	}
	switch o.Event {
	case "duplicate":
		b.st.addLine("cache", o.ID, "enter", "duplicate reminder: dropped")
	case "failed_open":
		b.st.addLine("cache", o.ID, "enter", "unreachable: fails open, since a duplicate reminder is better than none")
	}
}

var reminderBranches = []scenario{{
	id:    "window",
	title: "Two reminders in one window, with the cache down and up",
	lesson: "Two separate requests describe the same reminder. A cached key drops the " +
		"second within the window; if the cache is down, both are sent.",
	constraints: func(p Params) []constraint {
		return []constraint{
			{
				p.RemindAgainAt > 0 && p.RemindWindow > 0 && p.RemindAgainAt != p.RemindWindow,
				"remind_again_at > 0, remind_window > 0 and remind_again_at ≠ remind_window",
			},
			{
				p.RemindAgainAt < capLength-time.Minute,
				"remind_again_at < 7 days: both reminders must count towards the recipient's weekly limit",
			},
		}
	},
	program: runReminders,
	measures: []measure{
		contrast("reminders", "cache down: reminders sent", "cache up: reminders sent", "duplicate-message"),
	},
	expect: func(p Params, r *Result) {
		sent := choose(p.RemindAgainAt > p.RemindWindow, 2, 1)
		r.expectFinal("cache up: reminders sent", sent)
		r.expectFinal("cache up: counted against the cap", sent)
		r.expectFinal("cache down: reminders sent", 2)
		r.expectFinal("cache down: counted against the cap", 2)
		r.check("alerts on the phone", r.Notifications.Alerts, 2)
	},
}}
