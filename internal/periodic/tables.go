// Package periodic runs a transaction once for each time of a schedule.
//
// A job has two permanent rows. Its mark holds the latest scheduled time that has committed. It is
// written in the job's own transaction, and it alone prevents a second commit. Its plan holds the next
// time, and the lease and backoff of package scheduler.
//
// They are separate because the lease is renewed while the job runs. With one row, a renewal would
// wait for the job's lock or, under REPEATABLE READ, make every long job fail to commit.
//
// Releases with different schedules share both rows. The plan therefore only says when to look at the job.
// Each release works out from its own schedule which time its function runs for.
package periodic

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// Kind is the kind of a job's queue.
const Kind = manifest.Schedule

// run is a scheduled time, with what a release that has another schedule needs to know about it.
type run struct {
	due    time.Time
	offset int           // the seconds east of UTC in its schedule's location
	period time.Duration // of its schedule; see [Times.periodAfter]
}

func (r *run) columns(c *store.Columns, dueColumn string) {
	c.Time(dueColumn, &r.due)
	store.Int(c, "utc_offset", &r.offset)
	store.Int(c, "period_ns", &r.period)
}

// local returns the time with the date and clock that its schedule gave it.
func (r *run) local() time.Time { return r.due.In(time.FixedZone("", r.offset)) }

type mark struct {
	service, name string
	run
}

var marks = store.NewTable("schedule_marks", func(m *mark, c *store.Columns) {
	store.Text(c, "service", &m.service)
	store.Text(c, "name", &m.name)
	c.Key()
	c.Changes()
	m.columns(c, "committed_run_at")
})

type plan struct {
	service, name string

	last    run       // a copy of the mark, made after the commit
	next    time.Time // the scheduled time to run next, or scheduler.Never
	triedAt time.Time // when that was first attempted
	scheduler.Item
}

var plans = &scheduler.Table[plan]{
	Kind: Kind,
	Table: store.NewTable("schedules", func(p *plan, c *store.Columns) {
		store.Text(c, "service", &p.service)
		store.Text(c, "name", &p.name)
		c.Key()
		c.Changes()
		p.last.columns(c, "last_run_at")
		c.Time("next_run_at", &p.next)
		c.Time("first_attempt_at", &p.triedAt)
		p.Columns(c)
	}, scheduler.Index),
	Describe: func(p *plan) (*scheduler.Item, scheduler.Work) {
		return &p.Item, scheduler.Work{
			Service: p.service,
			Queue:   p.name,
			Input:   []byte(`{"due":"` + p.next.UTC().Format(time.RFC3339) + `"}`),
			Done:    p.ended(),
		}
	},
}

// Tables returns the schemas of the package's tables.
func Tables() []*store.Schema { return []*store.Schema{plans.Schema, marks.Schema} }

func (p *plan) ended() bool { return p.next.Equal(scheduler.Never) }

// failing reports whether an attempt at the next time has failed, or its process has stopped.
func (p *plan) failing() bool { return p.Tries > 1 || p.LastError() != "" }

// moveTo stores the plan with another next time, and without attempts.
func (p *plan) moveTo(tx *store.Tx, next, now time.Time) {
	p.next, p.triedAt = next, time.Time{}
	p.Item = scheduler.Item{NextAt: next}
	plans.Save(tx, p, now)
}

// Status describes a job to operators. Its times are scheduled times.
type Status struct {
	LastRun   time.Time `json:"last_run,omitzero"`
	NextRun   time.Time `json:"next_run,omitzero"` // zero if the schedule has ended
	LastError string    `json:"last_error,omitempty"`

	// Stopped reports that no process has been running the job lately, as after its removal.
	Stopped bool `json:"stopped,omitempty"`
}

// ReadStatus returns the status of a job, except for Status.Stopped.
func ReadStatus(ctx context.Context, db store.DB, service, name string) (Status, error) {
	p, err := plans.Find(ctx, db, store.S(service), store.S(name))
	if err != nil || p == nil {
		return Status{}, err
	}

	status := Status{LastRun: p.last.due, LastError: p.LastError()}
	if !p.ended() {
		status.NextRun = p.next
	}
	return status, nil
}

// Inspect returns the queue of a job that this process need not run.
func Inspect(s *scheduler.Scheduler, name string) scheduler.Source {
	return &scheduler.Queue[plan]{Scheduler: s, Table: plans, Name: name}
}
