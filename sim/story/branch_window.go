package story

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// reminder is what billing asks for: recipient, template and business key.
const reminder = "u1:overdue:order-42"

// capLength is how long a reminder counts against the person's cap.
const capLength = 7 * 24 * time.Hour

// deadCache is a cache that cannot be reached.
type deadCache struct{ store.DB }

func (deadCache) Update(context.Context, store.Op) error {
	return retryproof.Reject(retryproof.CodeUnavailable, "the cache cannot be reached", nil)
}

// reminders plays branch window: billing asks twice for one reminder, with a cache and
// with one that is down. The caps are in a database of their own.
func reminders(st *stage) {
	for _, name := range []string{"the cache answers", "the cache is down"} {
		var cache store.DB = memory.NewFrom(sim.SameLedger{})
		if name == "the cache is down" {
			cache = deadCache{cache}
		}
		p, d := st.w.Enter("w1")
		accept := window.Window{DB: cache, Clock: d.Clock, Observe: func(what string, _ error) {
			st.say("cache", st.tags["w1"], "enter", map[string]string{window.ObservedEntered: "has no such reminder: it is new", window.ObservedRejected: "has the reminder: this one is dropped",
				window.ObservedFailedOpen: "does not answer: one reminder too many is better than none"}[what])
		}}
		caps := window.Window{DB: memory.NewFrom(sim.SameLedger{}), Clock: d.Clock}
		ofPerson := window.Entry{Key: "reminders to " + buyer, Length: capLength, Limit: 3}
		sent, began := 0, st.w.Now()
		for i, at := range []time.Duration{0, st.p.RemindAgainAt} {
			request := fmt.Sprintf("%s, request %d", name, i+1)
			st.moment(began+at, func() {
				st.tags["w1"] = request
				st.say("billing", request, "ask", request+": "+reminder)
				st.w.Go(p, 0, func() {
					if accept.Enter(background, window.Entry{Key: reminder, Request: request, Length: st.p.RemindWindow}) != nil {
						return
					}
					ofPerson.Request = request // counted once it is accepted: a repeat uses up nothing
					if caps.Enter(background, ofPerson) != nil {
						return
					}
					st.note(d.Push.Send(background, push.Notification{To: buyer, Title: "Payment due", Body: "Your invoice is overdue for order " + order}))
					st.say("w1", request, "push", "pushes")
					sent++
				})
			})
		}
		st.until(st.w.Now() + time.Second)
		ofPerson.Request, ofPerson.Limit = "whoever asks who is in", 1
		st.w.Go(p, 0, func() {
			st.end(name+": reminders sent", fmt.Sprint(sent))
			st.end(name+": counted against the cap", fmt.Sprint(len(caps.Enter(background, ofPerson))))
		})
		st.until(st.w.Now())
	}
}

func reminderBranches() []scenario {
	return []scenario{{
		id: "window", title: "Two reminders in one window",
		moral: "They are two requests, and one reminder to the person. Its key in a cache says so for a while; without the cache both are sent.",
		needs: func(p Params) []need {
			return []need{{p.RemindAgainAt > 0 && p.RemindWindow > 0 && p.RemindAgainAt != p.RemindWindow, "0 < remind_again_at ≠ remind_window > 0"},
				{p.RemindAgainAt < capLength-time.Minute, "remind_again_at < 7 days: the cap is per week"}}
		},
		program: reminders,
		expect: func(p Params, r *Result, c *checks) {
			sent := 1
			if p.RemindAgainAt > p.RemindWindow {
				sent = 2
			}
			for _, row := range []struct {
				name string
				sent int
			}{{"the cache answers", sent}, {"the cache is down", 2}} {
				c.given(row.name+": reminders sent", r.end(row.name+": reminders sent"), row.sent)
				c.given(row.name+": counted against the cap", r.end(row.name+": counted against the cap"), row.sent)
			}
			c.chosen("alerts on the phone", r.Notifications.Alerts, sent+2)
		},
	}}
}
