package story

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/patterns/window"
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

// runReminders requests the same reminder twice with a working deduplication cache, and then twice
// with an unreachable one. The recipient's frequency cap is kept in a separate database.
func runReminders(st *stage) {
	for _, name := range []string{"cache up", "cache down"} {
		cache := newDB()
		if name == "cache down" {
			cache = unreachableDB{cache}
		}

		p, d := st.w.AddProcess("w1")
		accept := window.Window{
			DB:    cache,
			Clock: d.Clock,
			Observe: func(what string, _ error) {
				st.addLine("cache", st.tags["w1"], "enter", "%s", map[string]string{
					window.ObservedEntered:  "new reminder: accepted",
					window.ObservedRejected: "duplicate reminder: dropped",
					window.ObservedFailedOpen: "unreachable: fails open, since a duplicate " +
						"reminder is better than none",
				}[what])
			},
		}
		caps := window.Window{DB: newDB(), Clock: d.Clock}
		recipientCap := window.Entry{Key: "reminders to " + buyer, Length: capLength, Limit: 3}
		sent, began := 0, st.w.Now()
		for i, at := range []time.Duration{0, st.p.RemindAgainAt} {
			request := fmt.Sprintf("%s, request %d", name, i+1)
			st.runAt(began+at, func() {
				st.tags["w1"] = request
				st.addLine("billing", request, "ask", "%s: %s", request, reminder)
				st.w.Go(p, 0, func() {
					if accept.Enter(background,
						window.Entry{Key: reminder, Request: request, Length: st.p.RemindWindow}) != nil {
						return
					}

					recipientCap.Request = request // only accepted reminders count against the cap
					if caps.Enter(background, recipientCap) != nil {
						return
					}

					st.recordErr(d.Push.Send(background, push.Notification{
						To:    buyer,
						Title: "Payment due",
						Body:  "Your invoice is overdue for order " + order,
					}))
					st.addLine("w1", request, "push", "pushes")
					sent++
				})
			})
		}

		st.runUntil(st.w.Now() + time.Second)
		// A rejected probe returns the requests that count against the cap.
		recipientCap.Request, recipientCap.Limit = "probe", 1
		st.w.Go(p, 0, func() {
			st.setFinal(name+": reminders sent", sent)
			st.setFinal(name+": counted against the cap", len(caps.Enter(background, recipientCap)))
		})
		st.runUntil(st.w.Now())
	}
}

var reminderBranches = []scenario{{
	id:    "window",
	title: "Two reminders in one window",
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
	expect: func(p Params, r *Result) {
		sent := choose(p.RemindAgainAt > p.RemindWindow, 2, 1)
		r.expectFinal(given, "cache up: reminders sent", sent)
		r.expectFinal(given, "cache up: counted against the cap", sent)
		r.expectFinal(given, "cache down: reminders sent", 2)
		r.expectFinal(given, "cache down: counted against the cap", 2)
		r.chosen("alerts on the phone", r.Notifications.Alerts, sent+2)
	},
}}
