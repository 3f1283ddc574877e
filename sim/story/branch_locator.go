package story

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim"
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

func (f folders) put(folder string) bool {
	was := f[folder]
	f[folder] = true
	return !was
}

// where lists the folders that contain the email.
func (f folders) where() string {
	var in []string
	for _, folder := range []string{inboxFolder, archive} {
		if f[folder] {
			in = append(in, folder)
		}
	}
	if len(in) == 0 {
		return "nowhere"
	}
	return strings.Join(in, " and ")
}

// mailbox holds the state of the mailbox scenario ("M"), in which a job that parses an email is
// redelivered.
type mailbox struct {
	st         *stage
	queue      queue.Queue
	naiveStore folders
}

// runMailbox simulates three deliveries of a job that parses an email and puts it in the user's
// inbox. By default one comes at the start, one after the user moves the email, and one after the
// user deletes it.
func runMailbox(st *stage) {
	p, d := st.w.AddProcess("w1")
	_, broker := st.w.AddProcess("queue") // the queue must survive worker crashes
	q, err := memory.New(broker.Clock, memory.Config{Features: st.p.queueFeatures(false)})
	if err != nil {
		st.recordErr(err)
		return
	}

	b := &mailbox{st, q, folders{}}
	st.runAt(0, func() {
		st.recordErr(q.Send(background, queue.Message{Group: buyer, ID: mail, Body: []byte("blob 9")}))
		st.addLine("queue", "mail", "stored", "enqueues a job: parse "+mail)
	})
	n := 0
	for _, at := range mailTimes(st.p) {
		switch at {
		case st.p.MoveAt:
			st.runAt(at, b.move)
		case st.p.DeleteAt:
			st.runAt(at, b.delete)
		default:
			n++
			if n > 1 {
				p, d = st.w.AddProcess("w1")
			}
			st.runAt(at, func() { b.parse(p, d.Clock, n) })
		}
	}

	st.runUntil(st.w.Now() + time.Second)
	st.setFinal("condition on the folder's item", b.naiveStore.where())
	st.setFinal("condition on the locator", b.located())
}

// mailTimes returns, in chronological order, the times at which a worker parses the scenario's
// email and at which the user moves and deletes it.
func mailTimes(p Params) []time.Duration {
	out := append(parseTimes(p), p.MoveAt, p.DeleteAt)
	slices.Sort(out)
	return out
}

// parseTimes returns the times at which the queue delivers the job that parses the email.
func parseTimes(p Params) []time.Duration {
	var out []time.Duration
	for i := range parses {
		out = append(out, p.ParseAt+time.Duration(i)*p.Visibility)
	}
	return out
}

// parse handles the nth delivery of the job that parses the email. On every delivery but the last,
// the worker crashes before acknowledging it.
func (b *mailbox) parse(p *sim.Process, c clock.Clock, n int) {
	st, tag := b.st, fmt.Sprintf("parse %d", n)
	st.tags["w1"] = tag
	st.w.Go(p, 0, func() {
		got, err := b.queue.Receive(background, "mailbox", 1, 0)
		st.recordErr(err)
		if len(got) == 0 {
			st.addLine("w1", tag, "nothing", "finds nothing to do")
			return
		}

		st.addLine("w1", tag, "receive",
			fmt.Sprintf("receives the job to parse %s, delivery %d", got[0].ID, got[0].Attempt))
		put := locator.Put{Name: mailName, Place: inboxFolder, Value: got[0].Body, Now: c.Now()}
		r, err := locator.In(st.w.Connect(p, st.store)).Put(background, put)
		st.recordErr(err)
		what := "already in " + inboxFolder + ": skipped"
		if b.naiveStore.put(inboxFolder) {
			what = "not in " + inboxFolder + ": inserted"
		}

		st.addLine("mailbox", tag, "locator",
			"locator M#"+mail+": "+string(r.Status)+"; the mail is "+b.located())
		st.addLine("naive", tag, "put", what+"; the mail is in "+b.naiveStore.where())
		st.setFinal(tag+", locator", string(r.Status))
		st.setFinal(tag+", naive", b.naiveStore.where())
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

func (b *mailbox) located() string {
	r, err := locator.In(b.st.store).Get(background, mailName)
	b.st.recordErr(err)
	switch {
	case r == nil:
		return "nowhere"
	case r.State == locator.Tombstone:
		return "deleted"
	}
	return "in " + r.Place
}

func (b *mailbox) move() {
	st := b.st
	st.addLine("phone", "move", "tap", "moves "+mail+" from "+inboxFolder+" to "+archive)
	r, err := locator.In(st.store).Move(background, locator.Move{
		Name: mailName,
		From: inboxFolder,
		To:   archive,
		Now:  sim.Epoch.Add(st.w.Now()),
	})
	st.recordErr(err)
	delete(b.naiveStore, inboxFolder)
	b.naiveStore[archive] = true
	st.addLine("mailbox", "move", "locator",
		"locator M#"+mail+": "+string(r.Status)+"; the mail is "+b.located())
	st.addLine("naive", "move", "put", "the mail is in "+b.naiveStore.where())
}

func (b *mailbox) delete() {
	st := b.st
	st.addLine("phone", "delete", "tap", "deletes "+mail)
	r, err := locator.In(st.store).Delete(background,
		locator.Delete{Name: mailName, Now: sim.Epoch.Add(st.w.Now())})
	st.recordErr(err)
	clear(b.naiveStore)
	st.addLine("mailbox", "delete", "locator",
		"locator M#"+mail+": "+string(r.Status)+", leaving a tombstone")
	st.addLine("naive", "delete", "put", "the mail is "+b.naiveStore.where())
}

func mailBranches() []scenario {
	return []scenario{{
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
					p.MoveAt != t[1] && p.MoveAt != t[2] && p.DeleteAt != t[1] && p.DeleteAt != t[2],
					"move_at and delete_at to differ from the redelivery times, parse_at + visibility and " +
						"parse_at + 2·visibility",
				},
			}
		},
		program: runMailbox,
		expect:  expectMail,
	}}
}

func expectMail(p Params, r *Result, c *checks) {
	t := parseTimes(p)
	c.given("deliveries of the parse job", timeList(r.times("receive")), timeList(t))
	// In the naive design, each parse puts the email in Inbox until the next move or
	// deletion.
	naiveStore := folders{}
	last := time.Duration(0)
	for i, at := range t {
		if last < p.MoveAt && at > p.MoveAt {
			naiveStore = folders{archive: true}
		}
		if last < p.DeleteAt && at > p.DeleteAt {
			naiveStore = folders{}
		}

		naiveStore[inboxFolder], last = true, at
		outcome := "created"
		switch {
		case i > 0 && at > p.DeleteAt:
			outcome = "gone"
		case i > 0:
			outcome = "exists"
		}

		tag := fmt.Sprintf("parse %d", i+1)
		c.given(tag+", condition on the locator M#m9", r.final(tag+", locator"), outcome)
		c.given(tag+", condition on the folder's item: the mail is in", r.final(tag+", naive"),
			naiveStore.where())
	}

	if last < p.MoveAt {
		naiveStore = folders{archive: true}
	}

	if last < p.DeleteAt {
		naiveStore = folders{}
	}

	c.given("at the end, condition on the folder's item", r.final("condition on the folder's item"),
		naiveStore.where())
	c.given("at the end, condition on the locator", r.final("condition on the locator"), "deleted")
}
