package story

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify/delivery"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store/memory"
)

// postbox is a mail provider: it has no replace id and takes no key. Its first answer is
// lost, after it took the mail or before.
type postbox struct {
	st    *stage
	p     *sim.Process
	tag   string
	takes bool
	asked bool
	mails int
}

var errNoAnswer = &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown, Message: "the mail provider did not answer"}

// Send implements delivery.Provider.
func (b *postbox) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	return sim.Through(ctx, b.st.w, b.p, "mail", "send", n.ID, func() (push.Receipt, error) {
		first := !b.asked
		b.asked = true
		if !first || b.takes {
			b.mails++
			b.st.say("mailbox", b.tag, "mail", fmt.Sprintf("mail %d arrives", b.mails))
		}
		if first {
			b.st.say("w1", b.tag, "lost", "hears nothing from the mail provider")
			return push.Receipt{}, errNoAnswer
		}
		return push.Receipt{MessageID: fmt.Sprint(b.mails)}, nil
	})
}

// Find implements delivery.Finder.
func (b *postbox) Find(ctx context.Context, id string) (push.Receipt, bool, error) {
	return push.Receipt{}, b.mails > 0, ctx.Err()
}

// mailRow is one way to send mails. With a record, want is how many arrive when the first was
// taken and its answer lost, and when it was not taken; without, every delivery sends.
type mailRow struct {
	name   string
	policy delivery.Policy
	record bool
	want   [2]int
}

// deliveriesOfMail is how often the message comes.
const deliveriesOfMail = 3

var mailRows = []mailRow{
	{"no record", 0, false, [2]int{deliveriesOfMail, deliveriesOfMail - 1}},
	{"at least once", delivery.AtLeastOnce, true, [2]int{2, 1}},
	{"at most once", delivery.AtMostOnce, true, [2]int{1, 0}},
	{"look up", delivery.Lookup, true, [2]int{1, 1}},
}

// mailCases say what became of the first mail.
var mailCases = [2]string{"taken", "not taken"}

// emails plays branch email: one message, delivered three times, in each way.
func emails(st *stage) {
	for _, row := range mailRows {
		for i, first := range mailCases {
			p, d := st.w.Enter("w1")
			box := &postbox{st: st, p: p, takes: i == 0}
			sender, err := delivery.New(delivery.Config{DB: memory.NewFrom(sim.SameLedger{}), Clock: d.Clock,
				Channels: map[string]delivery.Channel{"mail": {Provider: box, Policy: row.policy, Direct: true}}})
			st.note(err)
			n := push.Notification{ID: "ev_7", To: buyer, Title: "Receipt", Body: "for order " + order}
			began := st.w.Now()
			for again := range deliveriesOfMail {
				st.moment(began+time.Duration(again)*st.p.Visibility, func() {
					st.w.Go(p, 0, func() {
						box.tag = fmt.Sprintf("%s, %s, delivery %d", row.name, first, again+1)
						st.say("w1", box.tag, "receive", "receives ev_7 and owes "+buyer+" a receipt: "+row.name)
						if row.record {
							_ = sender.Send(background, n) // the outcome is in its record
						} else {
							_, _ = box.Send(background, n)
						}
					})
				})
			}
			st.until(st.w.Now() + time.Second)
			st.end(row.name+", the first was "+first+": mails", fmt.Sprint(box.mails))
		}
	}
}

func emailBranches() []scenario {
	return []scenario{{
		id: "email", title: "A mail whose provider timed out",
		moral:   "Nothing replaces a second mail. The record stops repeats of what is known; for the one try that nobody knows of, the kind of message decides between two mails and none.",
		program: emails,
		expect: func(_ Params, r *Result, c *checks) {
			for _, row := range mailRows {
				for i, first := range mailCases {
					of := row.name + ", the first was " + first + ": mails"
					check := c.chosen
					if row.policy != delivery.Lookup && row.record {
						check = c.given
					}
					check(of, r.end(of), row.want[i])
				}
			}
		},
	}}
}
