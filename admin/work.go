package admin

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

const operationKind = "operation"

// requestOfWork converts an entry of the queue q, such as a message, to a Request. Its ID is the
// queue's ID, a slash and the entry's ID. causes are those that hold q back.
func (a *Admin) requestOfWork(q *control.Queue, e scheduler.Entry, causes []waitCause) Request {
	r := Request{
		ID:            retrytype.ID(q.ID + "/" + e.ID),
		Queue:         q.ID,
		Stage:         string(e.State),
		Paused:        q.Paused,
		Attempts:      e.Attempts,
		NextAttemptAt: e.NextAt,
	}
	if q.Kind == manifest.Subscription || q.Kind == manifest.Topic || q.Kind == control.OutboxKind {
		r.Group = e.Tenant
	} else {
		r.Caller, r.owner = e.Tenant, owner{name: e.Tenant}
	}
	for _, attempt := range e.History {
		r.LastError = cmp.Or(attempt.Error, r.LastError)
	}
	a.adviseWork(&r, e, causes)
	return r
}

// findWork returns unfinished work with its input and attempts, or CodeNotFound.
func (a *Admin) findWork(ctx context.Context, target string) (Request, error) {
	q, id, err := a.service.Locate(ctx, target)
	if err != nil {
		return Request{}, err
	}
	e, err := q.Find(ctx, id)
	if err != nil {
		return Request{}, err
	}
	causes, err := a.readWaitCauses(ctx, q, e.NextAt, "")
	if err != nil {
		return Request{}, err
	}

	r := a.requestOfWork(q, e, causes)
	r.Input = codec.Display(e.Input)
	r.Evidence = evidenceOf(e.History)
	return r, nil
}

// eachWork calls f for each piece of work that is not an operation, such as a message, until f returns
// false. It reads the queues in queueIDs, or all queues if that is empty. skipped reports that some work may
// have been left out, because a queue is too long or this process cannot read it.
func (a *Admin) eachWork(
	ctx context.Context, queueIDs []string, f func(r Request, input []byte) bool,
) (skipped bool, _ error) {
	queues, err := a.service.Queues(ctx)
	if err != nil {
		return false, err
	}

	for _, q := range queues {
		if q.Kind == operationKind || len(queueIDs) > 0 && !slices.Contains(queueIDs, q.ID) {
			continue
		}

		seen, more := 0, true
		err := q.Each(ctx, func(e scheduler.Entry) bool {
			seen++
			more = f(a.requestOfWork(q, e, pauseOf(q.Paused)), e.Input)
			return more
		})
		if err != nil || !more {
			return skipped, err
		}
		unreadable := q.Source == nil && q.Counts == nil
		skipped = skipped || unreadable || seen >= scheduler.MaxListed
	}
	return skipped, nil
}

// listedStages has the stages of [Admin.Work] in order of urgency.
var listedStages = []scheduler.State{
	engine.StageUnknown, engine.StageHeld, engine.StageFailed,
	scheduler.Retrying, scheduler.Running, scheduler.Waiting, scheduler.Scheduled,
	engine.StageFinished,
}

// Work lists the work in a stage, or in one stage after another if stage is empty. Each piece of work is
// in exactly one:
//
//	unknown    a call may or may not have taken effect
//	held       not called, because the database may have lost commits
//	failed     a started operation has failed, and nothing has handled that; or an undo is owed
//	retrying   an attempt had no effect, and another will follow
//	running    a worker or the provider is working on it
//	waiting    due, and not started
//	scheduled  not due yet
//	finished   operations and sagas of the last 7 days, newest first, except those with KeepForever
//
// Filter.Name is a Request.Queue, the name of a queue, or "group/NAME" for all of a saga or a notifier.
// Work that only an operator can advance comes first, and is always listed. Other work may be left out
// while it is behind 1,000 rows of another stage, which Page.Skipped reports. Work may be skipped or
// repeated if it changes between two pages.
func (a *Admin) Work(ctx context.Context, stage string, f Filter) (Page[Request], error) {
	return a.work(ctx, stage, f, true)
}

// work implements [Admin.Work]. Unless inputs is set, it reads a large input only if an item's actions
// depend on it.
func (a *Admin) work(ctx context.Context, stage string, f Filter, inputs bool) (Page[Request], error) {
	stages := listedStages
	if i := slices.Index(stages, scheduler.State(stage)); i >= 0 {
		stages = stages[i : i+1]
	} else if stage != "" {
		return Page[Request]{}, invalid("there is no state %.50q; choose one of %s", stage, listOf(listedStages))
	}

	f, err := a.withStoredName(ctx, operationKind, f)
	if err != nil {
		return Page[Request]{}, err
	}
	name := f.Name
	f.Name = "" // the scans below select the queues
	p, err := newPager[Request](f)
	if err != nil {
		return Page[Request]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	queues, err := a.service.Queues(ctx)
	if err != nil {
		return Page[Request]{}, err
	}
	list := workList{queues: queues, selected: selectQueues(queues, name), steps: !strings.HasPrefix(name, groupPrefix) && name != ""}
	list.inputs = inputs

	for _, p.stage = range stages[max(0, slices.Index(stages, p.last.Stage)):] {
		if err := a.addStage(ctx, p, list); err != nil {
			return p.Page, err
		}
		if p.Next != "" {
			break
		}
		p.last, p.ahead = cursor{}, ""
	}
	return p.Page, a.markSettled(ctx, p.Items)
}

// workList describes what [Admin.Work] lists.
type workList struct {
	queues   []*control.Queue // all of the service's
	selected []string         // the IDs of the wanted queues; empty for all
	steps    bool             // finished steps are listed, although their saga stands for them
	inputs   bool             // as in [Admin.work]
}

// addStage adds the work in the stage p.stage to the page.
func (a *Admin) addStage(ctx context.Context, p *pager[Request], list workList) error {
	if p.stage == engine.StageFinished {
		return a.addFinished(ctx, p, list.hasFinished)
	}
	if err := a.addOperations(ctx, p, p.stage, list); err != nil {
		return err
	}
	return a.addOtherWork(ctx, p, p.stage, list.selected)
}

// addOperations adds the operations in a stage to the page. A list has the operations first, and then
// other work; see [Admin.addOtherWork].
func (a *Admin) addOperations(ctx context.Context, p *pager[Request], stage scheduler.State, list workList) error {
	var names []string
	for _, id := range list.selected {
		escaped, isOperation := strings.CutPrefix(id, operationKind+"/")
		name, err := url.PathUnescape(escaped)
		if err != nil {
			return invalid("the queue's name is not valid: %v", err)
		}
		if isOperation {
			names = append(names, name)
		}
	}
	slices.Sort(names)

	pastOperations := p.last.Offset > 0 // only the cursors of other work have an offset
	if pastOperations || len(list.selected) > 0 && len(names) == 0 {
		return nil
	}

	paused := map[string]bool{}
	for _, q := range list.queues {
		paused[q.ID] = q.Paused
	}

	inStage := func(rec *engine.Record) (Request, bool) {
		if !rec.OfService(a.service.Name) || len(names) > 0 && !slices.Contains(names, rec.Name) {
			return Request{}, false
		}
		r := a.requestOfOperation(rec)
		r.Queue = control.QueueID(operationKind, rec.Name)
		r.Paused = paused[r.Queue]
		if r.Paused && !rec.State.Final() {
			r.Next = a.nextForUnfinished(&r, rec, pauseOf(r.Paused))
		}
		return r, r.Stage == string(stage) && !onlyStartsSaga(rec, stage)
	}

	mayBeBacklog := stage == scheduler.Waiting || stage == scheduler.Scheduled || stage == scheduler.Retrying
	if p.filter.Caller != "" && mayBeBacklog && p.last.position() == (scheduler.Cursor{}) {
		if err := a.addAheadOfBacklog(ctx, p, inStage); err != nil || p.Next != "" {
			return err
		}
	}

	survey := engine.Survey{Service: a.service.Name, Names: names, Failed: stage == engine.StageFailed, After: p.last.position()}
	survey.NeedsInput = func(rec *engine.Record) bool {
		return (list.inputs || isStep(rec)) && p.mayList(rec) && a.requestOfOperation(rec).Stage == string(stage)
	}
	truncated, err := survey.Run(ctx, a.service.DB, func(rec *engine.Record, at scheduler.Cursor) scheduler.Visit {
		var more bool
		switch r, ok := inStage(rec); {
		case ok && p.mayList(rec):
			more = offerRequest(p, r, inputOf(rec), cursorAt(at))
		case ok, rec.Idle() && needsOperator(stage):
			// This row is stored among the work that the list must reach, so it must not count toward
			// the survey's limit.
			more = p.pass(cursorAt(at))
		default:
			return scheduler.Passed // in another stage; the survey passes over a limited number of these
		}
		if !more {
			return scheduler.Stop
		}
		return scheduler.Wanted
	})
	if len(truncated) > 0 {
		p.skip()
	}
	return err
}

// needsOperator reports whether work can remain in a stage until an operator acts.
func needsOperator(stage scheduler.State) bool {
	return stage == engine.StageHeld || stage == engine.StageUnknown || stage == engine.StageFailed
}

// addOtherWork adds the work in a stage that is not an operation, such as messages and events, if the
// page has room. Such work has no stable order, so its cursor is the number of items that earlier
// pages have examined.
func (a *Admin) addOtherWork(ctx context.Context, p *pager[Request], stage scheduler.State, queueIDs []string) error {
	// Messages and events are never held, unknown or failed. They become dead letters instead.
	if p.Next != "" || needsOperator(stage) {
		return nil
	}

	seen := 0
	skipped, err := a.eachWork(ctx, queueIDs, func(r Request, input []byte) bool {
		if r.Stage != string(stage) {
			return true
		}
		seen++
		return seen <= p.last.Offset || offerRequest(p, r, input, cursor{Offset: seen})
	})
	if skipped {
		p.skip()
	}
	return err
}

// recent is how far back finished work is listed.
const recent = 7 * 24 * time.Hour

// hasFinished reports whether the list includes a record that has ended.
func (list workList) hasFinished(rec *engine.Record) bool {
	if rec.SagaIsOpen() || isStep(rec) && !list.steps {
		return false
	}
	return len(list.selected) == 0 || slices.Contains(list.selected, control.QueueID(operationKind, rec.Name))
}

// addFinished adds the wanted operations that have finished in the last 7 days to the page, newest
// first. Failures that await an operator are left out, because they have their own list.
func (a *Admin) addFinished(ctx context.Context, p *pager[Request], wanted func(*engine.Record) bool) error {
	now, after := a.now(), p.last
	// Another process's clock may be ahead. A forged cursor must not start the scan later than that.
	until := earliest(after.At, now.Add(a.service.Scheduler.Skew))

	retentions, err := a.service.AllRetentions(ctx)
	if err != nil {
		return err
	}
	finished := engine.Finished{DB: a.service.DB, Service: a.service.Name, Retentions: retentions}
	resume, err := finished.Each(ctx, now.Add(-recent), until, func(rec *engine.Record) bool {
		onEarlierPage := rec.UpdatedAt.Equal(after.At) && string(rec.ID) <= after.ID
		selected := !rec.NeedsReview && wanted(rec)
		if onEarlierPage || !selected {
			return true
		}

		p.bytes += len(rec.Result)
		r := a.requestOfOperation(rec)
		return offerRequest(p, r, inputOf(rec), cursor{At: rec.UpdatedAt, ID: string(rec.ID)})
	})
	if !resume.IsZero() { // the scan has reached its limit of rows
		p.continueAt(cursor{At: resume})
	}
	return err
}

// matches reports whether r, which is work other than an operation, satisfies the search. Its ID must
// contain q.Key, and it must belong to q.Caller if that is set. Such work has no endpoint, so a search
// for an endpoint never matches.
func (q Search) matches(r Request) bool {
	id := strings.TrimPrefix(string(r.ID), r.Queue)
	return q.Endpoint == "" && optional(q.Caller, cmp.Or(r.Caller, r.Group)) &&
		(strings.Contains(id, q.Key) || strings.Contains(id, url.PathEscape(q.Key)))
}
