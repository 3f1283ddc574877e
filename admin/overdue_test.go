package admin_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

// A heldQueue is one kind of work in a shop without a broker.
type heldQueue struct {
	*shop
	id, task string
	start    func() // adds an item that is due now; a schedule always has one
	run      func() error
	limits   retryproof.RecoveryConfig
	started  int
}

func (q *heldQueue) Send(context.Context, ...queue.Message) error { return q.run() }

func (q *heldQueue) call(context.Context, string, string) (string, error) { return "ok", q.run() }

func (q *heldQueue) inTransaction(f func(context.Context, store.DB, retrytype.Scope) error) func() {
	return func() {
		q.started++
		equal(q, "Transact", q.client.Transact(q.Context(), func(ctx context.Context, tx store.DB) error {
			return f(ctx, tx, scope("ann", fmt.Sprint(q.started)))
		}), nil)
	}
}

func (q *heldQueue) defineJob(destination func(mail) string) {
	config := retryproof.JobConfig{Rate: q.limits.Rate, SharedLimit: q.limits.SharedLimit}
	hooks := retryproof.JobHooks[store.DB, mail]{Destination: destination}
	job := must(retryproof.DefineJobWithHooks(q.client, "work", func(context.Context, mail) error { return q.run() }, config, hooks))
	q.id, q.task, q.start = "operation/work", "recover:work", func() { q.startMail(job) }
}

func (q *heldQueue) defineOperation(repeat retryproof.Repeat) {
	op := must(retryproof.Define(q.client, "work", retryproof.Operation[store.DB, string, string, string]{
		Repeat: repeat, Call: q.call, Recovery: q.limits,
	}))
	q.id, q.task = "operation/work", "recover:work"
	q.start = q.inTransaction(func(ctx context.Context, tx store.DB, scope retrytype.Scope) error {
		_, err := op.Start(ctx, tx, scope, "EUR 5")
		return err
	})
}

var kindsOfWork = map[string]func(*heldQueue){
	"operation without a key": func(q *heldQueue) { q.defineOperation(retryproof.Never()) },
	"operation with a key":    func(q *heldQueue) { q.defineOperation(retryproof.Within(day)) },
	"job":                     func(q *heldQueue) { q.defineJob(nil) },
	"destination":             func(q *heldQueue) { q.defineJob(func(m mail) string { return m.To }) },
	"saga step": func(q *heldQueue) {
		step := saga.Call("ship", saga.Operation[store.DB, string, string]{Repeat: retryproof.Never(), Call: q.call, Recovery: q.limits})
		checkout := must(saga.Define(q.client, "work", step))
		q.id, q.task = "operation/work.ship", "recover:work.ship"
		q.start = q.inTransaction(func(ctx context.Context, tx store.DB, scope retrytype.Scope) error {
			_, err := checkout.Start(ctx, tx, scope, "tea")
			return err
		})
	},
	"schedule": func(q *heldQueue) {
		run := func(context.Context, store.DB, time.Time) error { return q.run() }
		equal(q, "Every", q.client.Every("work", retryproof.Interval(time.Second), run), nil)
		q.id, q.task, q.start = "schedule/work", "schedule:work", func() {}
		q.step(q.task)
		q.clock.Advance(time.Second)
	},
	"message": func(q *heldQueue) {
		handle := func(context.Context, store.DB, retryproof.Message) error { return q.run() }
		equal(q, "Subscribe", q.client.Subscribe("work", handle), nil)
		q.id, q.task = "subscription/work", "consume:work"
		q.step(q.task)
		publish := q.inTransaction(func(ctx context.Context, tx store.DB, _ retrytype.Scope) error {
			return q.client.Publish(ctx, tx, retryproof.Event{Type: "paid", Group: "ann"})
		})
		q.start = func() { publish(); q.step("relay") }
	},
	"event": func(q *heldQueue) {
		topic := must(q.client.Topic("work", q))
		q.id, q.task = "topic/work", "relay:work"
		q.start = q.inTransaction(func(ctx context.Context, tx store.DB, _ retrytype.Scope) error {
			return topic.Publish(ctx, tx, retryproof.Event{Type: "paid", Group: "ann", At: q.clock.Now().Add(day)})
		})
	},
}

func newHeldQueue(t *testing.T, define func(*heldQueue), limits retryproof.RecoveryConfig) *heldQueue {
	s := newShop(t, func(c *retryproof.Config, _ *operation) { c.Queue = nil })
	q := &heldQueue{shop: s, run: func() error { return nil }, limits: limits}
	define(q)
	q.step("manifest")
	return q
}

// attemptSome starts n items, and lets a worker attempt them with the given result.
func (q *heldQueue) attemptSome(n int, err error) {
	q.run = func() error { return err }
	for range n {
		q.start()
	}
	q.step(q.task)
}

// hang starts an item whose attempt lasts until the test ends.
func (q *heldQueue) hang() {
	began, release := make(chan struct{}), make(chan struct{})
	q.run = sync.OnceValue(func() error {
		close(began)
		<-release
		return nil
	})
	q.start()

	var worker sync.WaitGroup
	worker.Go(func() { q.step(q.task) })
	<-began
	q.Cleanup(func() { close(release); worker.Wait() })
}

// pages returns the queue's items, as their own pages and those of their sagas show them without a worker.
func (q *heldQueue) pages() (pages []admin.Request) {
	console := q.withoutCode()
	for _, listed := range must(console.Work(q.Context(), "", admin.Filter{Name: q.id})).Items {
		if !listed.FinishedAt.IsZero() {
			continue
		}
		page := must(console.Request(q.Context(), listed.ID))
		pages = append(pages, listed, page)
		if page.SagaID != "" {
			page.Next = must(console.Request(q.Context(), page.SagaID)).Next
			pages = append(pages, page)
		}
	}
	return pages
}

func TestNext_NeverCallsOverdueWorkHarmless(t *testing.T) {
	t.Parallel()
	ways := map[string]struct {
		limits  retryproof.RecoveryConfig
		hold    func(*heldQueue)
		healthy bool // nothing is broken, so no operator is paged
	}{
		"a cause that the console cannot see": {healthy: true, hold: func(*heldQueue) {}},
		"backlog": {healthy: true, hold: func(q *heldQueue) {
			for range 20 {
				q.start()
			}
		}},
		"rate limit": {healthy: true, limits: retryproof.RecoveryConfig{Rate: 0.001}, hold: func(q *heldQueue) { q.attemptSome(3, nil) }},
		"shared limit": {
			limits: retryproof.RecoveryConfig{SharedLimit: retryproof.SharedLimit{Name: "model", Max: 1}},
			hold:   func(q *heldQueue) { q.holdPlace() },
		},
		"pause":           {hold: func(q *heldQueue) { q.submit(q.Admin, command(admin.Pause, q.id), admin.Done) }},
		"one failure":     {hold: func(q *heldQueue) { q.attemptSome(1, errTimeout) }},
		"outage":          {hold: func(q *heldQueue) { q.attemptSome(12, errTimeout) }},
		"rejected calls":  {hold: func(q *heldQueue) { q.attemptSome(12, retryproof.NoEffect(errTimeout)) }},
		"throttling":      {hold: func(q *heldQueue) { q.attemptSome(2, retryproof.Throttled(time.Minute)) }},
		"hanging attempt": {hold: (*heldQueue).hang},
		"no process":      {hold: func(q *heldQueue) { q.start(); q.clock.Advance(time.Hour) }},
	}

	for kind, define := range kindsOfWork {
		for name, way := range ways {
			t.Run(kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				q := newHeldQueue(t, define, way.limits)
				way.hold(q)
				q.start()
				q.clock.Advance(3 * time.Minute)

				if kind == "schedule" && name == "no process" { // it may have been removed, so it has no item
					wantPage(t, send(must(q.withoutCode().Handler(withPages())), "GET /queues", ""), 200, "no process runs this job")
					return
				}

				overdue := 0
				for _, r := range q.pages() {
					// Even an item without a due time has waited since it was started.
					if r.Stage != "waiting" && (r.NextAttemptAt.IsZero() || q.clock.Now().Sub(r.NextAttemptAt) < time.Minute) {
						continue
					}
					overdue++
					equal(t, fmt.Sprint("calm: ", r.Next), r.Next.Verdict == calmVerdict, false)
					equal(t, fmt.Sprint("says for how long: ", r.Next), strings.Contains(r.Next.Text, "has been due for"), true)
					equal(t, fmt.Sprint("pages for healthy work: ", r.Next), way.healthy && r.Next.NeedsOperator, false)
				}
				equal(t, "some work is overdue", overdue > 0, true)

				overview := send(must(q.withoutCode().Handler(withPages())), "GET /overview", "").Body.String()
				futureEvent := kind == "event" // the outbox's totals go by Event.At
				equal(t, "the overview lists it", strings.Contains(overview, `id="needs"`) || futureEvent, true)
			})
		}

		t.Run(kind+"/due for under a minute", func(t *testing.T) {
			t.Parallel()
			q := newHeldQueue(t, define, retryproof.RecoveryConfig{})
			q.start()
			q.clock.Advance(55 * time.Second)
			pages := q.pages()
			equal(t, "listed", len(pages) > 0, true)
			equal(t, fmt.Sprint(pages), slices.ContainsFunc(pages, func(r admin.Request) bool { return r.Next.Verdict != calmVerdict }), false)
		})
	}
}

func TestNext_SaysWhereToLookOnlyWithoutACause(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.step("manifest")
	id := s.start("a", 0)
	s.clock.Advance(2 * time.Minute)

	const none = "sees no cause"
	equal(t, "on its page", strings.Contains(s.request(id).Next.Text, none), true)
	equal(t, "on the overview", strings.Contains(rowsOf(t, s.Admin, "pay")["Overdue"].Detail, none), true)
	equal(t, "in a list, which has not looked", strings.Contains(s.work(s.Admin, "waiting", admin.Filter{})[0].Next.Text, none), false)
	equal(t, "the list marks it", s.shows("work?state=waiting", "It is overdue."), true)

	s.submit(s.Admin, command(admin.Pause, "operation/pay"), admin.Done)
	equal(t, "with a cause", strings.Contains(s.request(id).Next.Text, none), false)
}

func TestNext_AdvisesAPauseWhileCallsBecomeUnknown(t *testing.T) {
	t.Parallel()
	emptyLookup := func(_ *retryproof.Config, op *operation) {
		op.Lookup = func(context.Context, string, string) (charge, error) { return charge{}, retryproof.ErrNotAtProvider }
	}
	for name, options := range map[string][]option{"idle": nil, "looked up": {emptyLookup}} {
		s := newShop(t, options...)
		for i := range 40 {
			s.start(fmt.Sprint(i), 0)
		}

		// The calls end up so far apart that ten minutes have too few to show the outage.
		for round := range 10 {
			s.step("manifest")
			s.step("recover:pay")
			s.clock.Advance(4 * time.Minute)

			untried := must(s.Work(t.Context(), "waiting", admin.Filter{})).Items[0].ID
			for _, a := range []*admin.Admin{s.Admin, s.withoutCode()} {
				next := must(a.Request(t.Context(), untried)).Next
				equal(t, fmt.Sprint(name, round, next), next.NeedsOperator && strings.HasPrefix(next.Verdict, "Pause"), true)
				equal(t, name+": the overview", strings.Contains(rowsOf(t, a, "pay")["Failing"].Detail, "paused"), true)
			}
		}

		s.callErr = nil
		s.clock.Advance(2 * time.Hour)
		s.step("manifest")
		equal(t, name+": after the outage", s.request(s.start("later", 0)).Next.NeedsOperator, false)
	}
}

func TestNext_ExpiredJobIsOverdueUntilAWorkerEndsIt(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.startMail(s.failFor(0, retryproof.Throttled(time.Hour)), retryproof.GiveUpAt(s.clock.Now().Add(time.Second)))
	s.clock.Advance(90 * time.Second)

	next := must(s.withoutCode().Request(t.Context(), retrytype.ID(id))).Next
	equal(t, "calm", next.Verdict == calmVerdict, false)
	equal(t, "quotes the error: "+next.Text, strings.Contains(next.Text, retryproof.Throttled(0).Error()), true)
}

func TestNext_IgnoresFailuresThatDoNotConcernTheWork(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	deliver := func(context.Context, mail) error { return errTimeout }
	hooks := retryproof.JobHooks[store.DB, mail]{Destination: func(m mail) string { return m.To }}
	job := must(retryproof.DefineJobWithHooks(s.client, "mail", deliver, retryproof.JobConfig{}, hooks))
	for i := range 5 {
		s.startFor(job, fmt.Sprint("tenant-", i), 10)
	}
	for range 14 {
		s.clock.Advance(30 * time.Second)
		s.step("manifest")
		s.step("recover:mail")
	}

	for _, a := range []*admin.Admin{s.Admin, s.withoutCode()} {
		verdict := func(id string) string { return must(a.Request(t.Context(), retrytype.ID(id))).Next.Verdict }
		equal(t, "the destination that is down is calm", verdict(s.startFor(job, "bob", 1)[0]) == calmVerdict, false)
		equal(t, "due in 30 days", verdict(s.startFor(job, "bob", 1, retryproof.At(s.clock.Now().Add(30*day)))[0]), calmVerdict)
		equal(t, "another destination", verdict(s.startMail(job)), calmVerdict)
	}
}

func TestNext_MessageIsNotOverdueWhileItIsHandled(t *testing.T) {
	t.Parallel()
	for _, failures := range []int{0, 1} {
		q := newHeldQueue(t, kindsOfWork["message"], retryproof.RecoveryConfig{})
		q.start()
		id := q.pages()[0].ID
		if failures > 0 {
			q.attemptSome(0, errTimeout)
			id = q.pages()[0].ID
		}
		q.clock.Advance(2 * time.Minute)

		var r admin.Request
		q.run = func() error { r = q.request(string(id)); return nil }
		q.step(q.task)
		equal(t, "stage", r.Stage, "running")
		equal(t, fmt.Sprint(r.Next), r.Next.Verdict, calmVerdict)
	}
}

func TestActions_PromiseNothingWhileTheyAreQueued(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.step("manifest")
	action := s.submit(s.withoutCode(), command(admin.Cancel, s.start("a", 0)), admin.Queued)
	s.clock.Advance(10 * time.Minute)

	for _, page := range []string{"actions", "queues?action=" + action.ID} {
		equal(t, page+" promises", s.shows(page, "within seconds"), false)
		equal(t, page+" says where to look", s.shows(page, "10 min ago</time>. If it stays queued"), true)
	}
}

func TestNext_NamesASubscriptionThatNoProcessRuns(t *testing.T) {
	t.Parallel()
	q := newHeldQueue(t, kindsOfWork["message"], retryproof.RecoveryConfig{})
	q.start()
	q.clock.Advance(time.Hour)

	console := q.withoutCode()
	next := must(console.Request(t.Context(), q.pages()[0].ID)).Next
	equal(t, "verdict", next.Verdict, "Start a worker.")
	equal(t, "on the overview", rowsOf(t, console, "work")["Not running"].Tone, admin.Warning)
}

// In an outage, the repeats of a call with a key are usually overdue, and each one's page says to leave it alone.
func TestOverview_SendsNoOperatorAfterCallsThatWillBeRepeated(t *testing.T) {
	t.Parallel()
	q := newHeldQueue(t, kindsOfWork["operation with a key"], retryproof.RecoveryConfig{})
	q.attemptSome(1, errTimeout)
	q.clock.Advance(3 * time.Minute)

	console := q.withoutCode()
	equal(t, "its page", strings.Contains(q.pages()[1].Next.Text, "Do not do this work by hand"), true)
	equal(t, "listed as overdue", rowsOf(t, console, "work")["Overdue"].Tone, admin.Warning)
	equal(t, "advice", rowsOf(t, console, "work: 1 unknown")["Unknown"].Detail,
		"The service has planned further attempts to find the outcome.")
}

func TestNext_AdvisesAPauseBehindALargeBacklog(t *testing.T) {
	t.Parallel()
	q := newHeldQueue(t, kindsOfWork["operation without a key"], retryproof.RecoveryConfig{})
	q.attemptSome(2500, errTimeout)
	for range 3 {
		q.clock.Advance(2 * time.Minute)
		q.step("manifest")
		q.step(q.task)
	}

	console := q.withoutCode()
	untried := must(console.Work(t.Context(), "waiting", admin.Filter{})).Items[0].ID
	next := must(console.Request(t.Context(), untried)).Next
	equal(t, fmt.Sprint(next), strings.HasPrefix(next.Verdict, "Pause"), true)
}
