package story

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// mailProvider is a simulated email provider, which can neither deduplicate nor replace an email.
// Its first call times out, after accepting the email if acceptsFirst is set.
type mailProvider struct {
	st           *stage
	p            *sim.Process
	tag          string
	acceptsFirst bool
	called       bool
	mails        int
}

var errMailTimeout = &retrytype.Error{
	Outcome: retrytype.Unknown,
	Code:    retrytype.CodeUnknown,
	Message: "the email provider timed out",
}

// Send implements notify.Provider: it counts the email as delivered. The first call times out,
// and delivers the email only if acceptsFirst is set.
func (b *mailProvider) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	return sim.Call(ctx, b.st.w, b.p, "mail", "send", n.ID, func() (push.Receipt, error) {
		first := !b.called
		b.called = true
		if !first || b.acceptsFirst {
			b.mails++
			b.st.addLine("mailbox", b.tag, "mail", "email %d arrives", b.mails)
		}
		if first {
			b.st.addLine("w1", b.tag, "lost", "the call to the email provider times out")
			return push.Receipt{}, errMailTimeout
		}
		return push.Receipt{MessageID: fmt.Sprint(b.mails)}, nil
	})
}

// Find implements notify.Finder: it reports whether the provider has accepted any email.
func (b *mailProvider) Find(ctx context.Context, id string) (push.Receipt, bool, error) {
	return push.Receipt{}, b.mails > 0, ctx.Err()
}

// mailRow is one row of a table that compares email delivery policies. If record is false, the
// worker does not record its sends, so every redelivery from the queue sends another email. want is
// how many emails should arrive if the call that timed out was accepted, and if it was not.
type mailRow struct {
	name   string
	policy notify.Policy
	record bool
	want   [2]int
}

// deliveriesOfMail is how many times the queue delivers the message that triggers the email.
const deliveriesOfMail = 3

var mailRows = []mailRow{
	{"no record", 0, false, [2]int{deliveriesOfMail, deliveriesOfMail - 1}},
	{"at least once", notify.AtLeastOnce, true, [2]int{2, 1}},
	{"at most once", notify.AtMostOnce, true, [2]int{1, 0}},
	{"look up", notify.Lookup, true, [2]int{1, 1}},
}

// mailCases are the two possible outcomes of an email provider call that timed out.
var mailCases = [2]string{"accepted", "not accepted"}

// runEmails counts how many emails arrive when the queue delivers the same message three times and
// the first call to the email provider times out. It tries each delivery policy in mailRows with
// each outcome of that call in mailCases.
func runEmails(st *stage) {
	for _, row := range mailRows {
		for _, first := range mailCases {
			st.setFinal(row.name+", first attempt "+first+": emails", st.countEmails(row, first))
		}
	}
}

// mailFor is how long the worker keeps running after the last delivery. It outlasts the pause before
// a second copy.
const mailFor = 3 * time.Minute

// countEmails delivers one event several times to a worker with the policy in row, and returns how
// many emails arrive. first, one of mailCases, is whether the email provider accepted the first
// call, which times out.
func (st *stage) countEmails(row mailRow, first string) int {
	p, d := st.w.AddProcess("w1")
	defer p.Kill()

	box := &mailProvider{st: st, p: p, acceptsFirst: first == "accepted"}
	handle, err := box.newWorker(d, row)
	if err != nil {
		st.recordErr(err)
		return 0
	}

	began := st.w.Now()
	for again := range deliveriesOfMail {
		st.runAt(began+time.Duration(again)*st.p.Visibility, func() {
			st.w.Go(p, 0, func() {
				box.tag = fmt.Sprintf("%s, %s, delivery %d", row.name, first, again+1)
				st.addLine("w1", box.tag, "receive", "receives ev_7 and must email %s a receipt: %s", buyer, row.name)
				handle()
			})
		})
	}

	st.runUntil(st.w.Now() + mailFor)
	return box.mails
}

// newWorker starts a worker that sends receipts through b, and returns its handler for the event.
func (b *mailProvider) newWorker(d payments.Deps, row mailRow) (handle func(), _ error) {
	receipt := notify.Message{Key: notify.Key{To: buyer, EventID: "ev_7"}, Title: "Receipt"}
	if !row.record {
		return func() { _, _ = b.Send(background, push.Notification{ID: receipt.EventID}) }, nil
	}

	db := store.Portable(newDB())
	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Clock: d.Clock, Rand: d.Rand, Logger: d.Logger})
	if err != nil {
		return nil, err
	}
	notifier, err := notify.New(client, "mail", notify.Config{
		Channels: map[string]notify.Channel{"mail": {Provider: b, Policy: row.policy, Direct: true}},
	})
	if err != nil {
		return nil, err
	}
	b.st.w.Go(b.p, 0, func() { b.st.recordErr(client.Run(background)) })

	add := func(ctx context.Context, tx *store.Tx) error { return notifier.Add(ctx, tx, receipt) }
	return func() { b.st.recordErr(client.Transact(background, add)) }, nil
}

var emailBranches = []scenario{{
	id:    "email",
	title: "The email provider times out",
	lesson: "An email cannot be replaced once sent. A send record stops known " +
		"duplicates; after an unknown outcome, each message type must risk either two emails or none.",
	constraints: func(p Params) []constraint {
		return []constraint{{p.Visibility <= time.Hour, "visibility ≤ 1 h: every poll of the worker is simulated"}}
	},
	program: runEmails,
	measures: []measure{
		contrast("emails", "no record, first attempt accepted: emails",
			"look up, first attempt accepted: emails", "duplicate-message"),
	},
	expect: func(_ Params, r *Result) {
		for _, row := range mailRows {
			for i, first := range mailCases {
				r.expectFinal(row.name+", first attempt "+first+": emails", row.want[i])
			}
		}
	},
}}
