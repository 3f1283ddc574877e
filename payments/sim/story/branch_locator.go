package story

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
)

// Constants of the scenario in which a job that parses an email is redelivered: the email's ID, the
// mailbox's two folders, and how many times the job is delivered.
const (
	mail        = "m9"
	inboxFolder = "Inbox"
	archive     = "Archive"
	parses      = 3
)

var mailName = locator.Name{Kind: "mail", Owner: buyer, ID: mail}

// folders is a naive mailbox that records only which folders contain the scenario's one email. A
// redelivered job therefore inserts the email again after the user has moved or deleted it.
type folders map[string]bool

// String lists the folders that contain the email.
func (f folders) String() string {
	var in []string
	for _, folder := range []string{inboxFolder, archive} {
		if f[folder] {
			in = append(in, folder)
		}
	}
	return cmp.Or(strings.Join(in, " and "), "nowhere")
}

// mailbox holds the state of the mailbox scenario ("M"), in which a job that parses an email is
// redelivered.
type mailbox struct {
	queue      queue.Queue
	naiveStore folders
}

// runMailbox simulates three deliveries of a job that parses an email and puts it in the user's
// inbox. By default one comes at the start, one after the user moves the email, and one after the
// user deletes it.
func runMailbox(st *stage) {
	_, broker := st.w.AddProcess("queue") // the queue must survive worker crashes
	q, err := memory.New(broker.Clock, memory.Config{Features: st.p.queueFeatures(false)})
	if err != nil {
		st.recordErr(err)
		return
	}

	b := &mailbox{q, folders{}}
	st.runAt(0, func() {
		st.recordErr(q.Send(background, queue.Message{Group: buyer, ID: mail, Body: []byte("blob 9")}))
		st.addLine("queue", "mail", "stored", "enqueues a job: parse %s", mail)
	})

	steps := []step{{st.p.MoveAt, b.move}, {st.p.DeleteAt, b.delete}}
	for i, at := range parseTimes(st.p) {
		steps = append(steps, step{at, func(st *stage) { b.parse(st, i+1) }})
	}
	st.runSteps(steps...)

	st.setFinal("condition on the folder's item", b.naiveStore)
	st.setFinal("condition on the locator", st.locateMail())
}

// parseTimes returns the times at which the queue delivers the job that parses the email.
func parseTimes(p Params) instants {
	var out instants
	for i := range parses {
		out = append(out, p.ParseAt+time.Duration(i)*p.Visibility)
	}
	return out
}

// parse handles the nth delivery of the job that parses the email. On every delivery but the last,
// the worker crashes before acknowledging it.
func (b *mailbox) parse(st *stage, n int) {
	p, d := st.w.AddProcess("w1")
	tag := fmt.Sprintf("parse %d", n)
	st.tags["w1"] = tag
	st.w.Go(p, 0, func() {
		got, err := b.queue.Receive(background, "mailbox", 1, 0)
		st.recordErr(err)
		if len(got) == 0 {
			st.addLine("w1", tag, "nothing", "finds nothing to do")
			return
		}

		st.addLine("w1", tag, "receive", "receives the job to parse %s, delivery %d", got[0].ID,
			got[0].Attempt)
		put := locator.Put{Name: mailName, Place: inboxFolder, Value: got[0].Body, Now: d.Clock.Now()}
		r, err := locator.In(st.w.Connect(p, st.store)).Put(background, put)
		st.recordErr(err)
		what := choose(b.naiveStore[inboxFolder], "already in Inbox: skipped", "not in Inbox: inserted")
		b.naiveStore[inboxFolder] = true

		st.addLine("mailbox", tag, "locator", "locator M#%s: %s; the mail is %s", mail, r.Status,
			st.locateMail())
		st.addLine("naive", tag, "put", "%s; the mail is in %s", what, b.naiveStore)
		st.setFinal(tag+", locator", r.Status)
		st.setFinal(tag+", naive", b.naiveStore)
		if n < parses {
			st.w.KillRunning("before the job is deleted")
		}

		deleted, err := b.queue.Ack(background, got[0])
		st.recordErr(err)
		if deleted {
			st.addLine("queue", tag, "finish", "the job is deleted")
		}
	})
}

// locateMail returns where the locator says that the email is.
func (st *stage) locateMail() string {
	r, err := locator.In(st.store).Get(background, mailName)
	st.recordErr(err)
	switch {
	case r == nil:
		return "nowhere"
	case r.State == locator.Tombstone:
		return "deleted"
	}
	return "in " + r.Place
}

// move has the user move the email from the inbox to the archive, in both designs: the one with a
// locator (a row that records where the email is) and the naive one.
func (b *mailbox) move(st *stage) {
	st.addLine("phone", "move", "tap", "moves %s from %s to %s", mail, inboxFolder, archive)
	r, err := locator.In(st.store).Move(background, locator.Move{
		Name: mailName,
		From: inboxFolder,
		To:   archive,
		Now:  st.clockTime(),
	})
	st.recordErr(err)
	b.naiveStore = folders{archive: true}
	st.addLine("mailbox", "move", "locator", "locator M#%s: %s; the mail is %s", mail, r.Status,
		st.locateMail())
	st.addLine("naive", "move", "put", "the mail is in %s", b.naiveStore)
}

// delete has the user delete the email in both designs. The locator (a row that records where the
// email is) keeps a tombstone, while the naive design keeps no trace.
func (b *mailbox) delete(st *stage) {
	st.addLine("phone", "delete", "tap", "deletes %s", mail)
	r, err := locator.In(st.store).Delete(background,
		locator.Delete{Name: mailName, Now: st.clockTime()})
	st.recordErr(err)
	clear(b.naiveStore)
	st.addLine("mailbox", "delete", "locator", "locator M#%s: %s, leaving a tombstone", mail, r.Status)
	st.addLine("naive", "delete", "put", "the mail is %s", b.naiveStore)
}

var mailBranches = []scenario{{
	id:    "M",
	title: "A parse job is redelivered after its email is moved, and after it is deleted",
	lesson: "Both designs insert if absent. A condition on the folder item passes again " +
		"after a move. A condition on the locator does not, because it never moves and " +
		"leaves a tombstone.",
	constraints: func(p Params) []constraint {
		t := parseTimes(p)
		return []constraint{
			{
				p.ParseAt > 0 && p.ParseAt < p.MoveAt && p.MoveAt < p.DeleteAt,
				"0 < parse_at < move_at < delete_at: the email must be parsed, then moved, then deleted",
			},
			{
				// t[0] is the first delivery, and t[1] and t[2] are the redeliveries.
				p.MoveAt != t[1] && p.MoveAt != t[2] && p.DeleteAt != t[1] && p.DeleteAt != t[2],
				"move_at and delete_at to differ from the redelivery times, parse_at + visibility and " +
					"parse_at + 2·visibility",
			},
		}
	},
	program:  runMailbox,
	measures: []measure{mailPlace},
	expect:   expectMail,
}}

// expectMail checks both mailbox designs after each delivery of the job that parses an email. With
// a locator (a row that records where the email is), only the first delivery inserts it. The naive
// design puts it back in the inbox every time.
func expectMail(p Params, r *Result) {
	t := parseTimes(p)
	r.check("deliveries of the parse job", r.times("receive"), t)
	for i, at := range t {
		// The first delivery (i == 0) creates the locator. A redelivery finds the locator or, after
		// the user has deleted the email, its tombstone.
		outcome := "created"
		switch {
		case i > 0 && at > p.DeleteAt:
			outcome = "gone"
		case i > 0:
			outcome = "exists"
		}

		tag := fmt.Sprintf("parse %d", i+1)
		r.check(tag+", condition on the locator M#m9", r.final(tag+", locator"), outcome)
		r.check(tag+", condition on the folder's item: the mail is in", r.final(tag+", naive"),
			folders{inboxFolder: true, archive: p.MoveAt < at && at < p.DeleteAt})
	}

	// In the naive design, a parse after the deletion brings the email back.
	r.check("at the end, condition on the folder's item", r.final("condition on the folder's item"),
		folders{inboxFolder: t[parses-1] > p.DeleteAt})
	r.check("at the end, condition on the locator", r.final("condition on the locator"), "deleted")
}
