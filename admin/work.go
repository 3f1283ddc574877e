package admin

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

const operationKind = "operation"

func requestOfWork(q *control.Queue, e scheduler.Entry) Request {
	r := Request{
		ID:            retrytype.ID(q.ID + "/" + e.ID),
		Caller:        e.Tenant,
		Queue:         q.ID,
		Stage:         string(e.State),
		Paused:        q.Paused,
		Attempts:      e.Attempts,
		NextAttemptAt: e.NextAt,
	}
	if q.Kind == operationKind {
		id, _ := url.PathUnescape(e.ID) // the scheduler has escaped it
		r.ID, r.Operation = retrytype.ID(id), q.Name
	}
	for _, attempt := range e.History {
		r.LastError = cmp.Or(attempt.Error, r.LastError)
	}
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

	r := requestOfWork(q, e)
	r.Input = codec.Display(e.Input)
	for _, attempt := range e.History {
		r.Evidence = append(r.Evidence, Evidence{Kind: "attempt", Detail: attempt.Error, At: attempt.At})
	}
	return r, nil
}

// eachWork calls f for the work of one queue, or of all if queueID is empty, until f returns false.
func (a *Admin) eachWork(ctx context.Context, queueID string, f func(Request) bool) error {
	queues, err := a.service.Queues(ctx)
	more := true
	for _, q := range queues {
		if more && err == nil && optional(queueID, q.ID) {
			err = q.Each(ctx, func(e scheduler.Entry) bool {
				more = f(requestOfWork(q, e))
				return more
			})
		}
	}
	return err
}

// Work lists the unfinished background work in a stage; see Request.Stage. Filter.Name is a
// Request.Queue or an operation's name. It examines about 1,000 rows per queue and stage. Pages are counted
// from the start, so work may be skipped or repeated if the list changes between two of them.
func (a *Admin) Work(ctx context.Context, stage string, f Filter) (Page[Request], error) {
	if f.Name != "" && !strings.Contains(f.Name, "/") {
		f.Name = control.QueueID(operationKind, f.Name)
	}
	p, err := newPager[Request](f)
	if err != nil {
		return Page[Request]{}, err
	}
	if !slices.Contains(control.Stages, scheduler.State(stage)) {
		return p.Page, invalid("the stage must be one of %q", control.Stages)
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	seen := 0
	err = a.eachWork(ctx, f.Name, func(r Request) bool {
		if r.Stage != stage {
			return true
		}
		seen++
		return seen <= p.last.Offset || p.offer(r, cursor{Name: r.Queue, Offset: seen}, string(r.ID), r.Caller, r.LastError)
	})
	return p.Page, err
}

// matches reports whether work other than an operation has the key in its ID, and belongs to the caller.
func (q Search) matches(r Request) bool {
	id := strings.TrimPrefix(string(r.ID), r.Queue)
	return r.Operation == "" && q.Endpoint == "" && optional(q.Caller, r.Caller) &&
		(strings.Contains(id, q.Key) || strings.Contains(id, url.PathEscape(q.Key)))
}

// summary holds all counts of a service.
type summary struct {
	Status Status           `json:"status"`
	Queues []*control.Queue `json:"queues"`

	total control.Queue
	at    time.Time
}

// summarize counts the service's work, and keeps the result for the console's navigation.
func (a *Admin) summarize(ctx context.Context) (s summary, err error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	s.at, s.total.Counts = a.now(), map[scheduler.State]int{}
	if s.Status, err = a.Status(ctx); err == nil {
		s.Queues, err = a.service.Queues(ctx)
	}
	for _, q := range s.Queues {
		if err != nil || q.Source == nil {
			continue
		}

		q.Counts = map[scheduler.State]int{}
		seen := 0
		err = q.Each(ctx, func(e scheduler.Entry) bool {
			seen++
			q.Counts[e.State]++
			s.total.Counts[e.State]++
			return true
		})
		q.Truncated = seen >= scheduler.MaxListed
		s.total.Truncated = s.total.Truncated || q.Truncated
	}

	if err != nil {
		s = summary{at: s.at}
	}
	a.latest.Store(&s)
	return s, err
}

// Counts returns the number beside each page in the navigation. They are up to 10 seconds old, and
// left out if they cannot be read quickly.
func (v *view) Counts() map[string]string {
	s := v.admin.latest.Load()
	if s == nil || v.admin.now().Sub(s.at) > 10*time.Second {
		ctx, cancel := v.admin.service.Clock.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()

		fresh, _ := v.admin.summarize(ctx) // the overview reports the error
		s = &fresh
	}

	counts := map[string]string{
		"unknown":      strconv.FormatInt(s.Status.Unknown, 10),
		"conflicts":    strconv.FormatInt(s.Status.Conflicts, 10),
		"dead-letters": strconv.FormatInt(s.Status.OutboxDeadLetters+s.Status.InboxDeadLetters, 10),
	}
	if s.Status.Truncated {
		counts["unknown"] += "+"
	}
	for _, stage := range control.Stages {
		counts[string(stage)] = s.total.Count(stage)
	}
	return counts
}
