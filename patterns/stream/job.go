package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// Event is one change. A source may give it more than once.
type Event[E any] struct {
	// ID is the same in every copy, and no other event's. One without an id is a heartbeat: it only says how
	// late it is.
	ID string
	// At is when it happened, the same in every copy.
	At time.Time
	// Data is what the program counts. Where it cannot be read it is kept as JSON.
	Data E
}

// Position is a place in a source, in the source's own words. The empty one is the beginning.
type Position string

// Source gives events, roughly in the order of their times: one that comes more than Config.Horizon after a
// later one is left to a recount.
type Source[E any] interface {
	// Seek goes to the position of a checkpoint; everything that was given behind it is given again.
	Seek(ctx context.Context, at Position) error
	// Read gives the next events, none when there are none now, and the position behind them.
	Read(ctx context.Context, limit int) ([]Event[E], Position, error)
	// Confirm says that nothing before the position is sought any more: the source may forget it.
	Confirm(ctx context.Context, at Position) error
}

// Program is what a job computes. Its functions are pure: the same events give the same results again.
type Program[R comparable, E any] struct {
	Tables *Tables[R]
	// Row gives the result that an event changes, with its key only. ErrIgnored leaves the event out; any other error
	// parks it for a program that can read it.
	Row func(E) (R, error)
	// Step gives the result after an event.
	Step func(R, E) R
	// Fingerprint is the same for all copies of an event, and most likely another for an event that says something else, so that
	// an id which is used again is noticed. Defaults to no such look.
	Fingerprint func(E) uint32
}

// ErrIgnored is how Program.Row leaves an event out.
var ErrIgnored = errors.New("stream: the event counts nowhere")

// Config sets a job. The zero value works.
type Config struct {
	// Job is the name under which tables keep the results. Defaults to "main".
	Job string
	// Horizon is how much earlier than the latest an event may have happened. Ids are remembered for as
	// long. Defaults to 2 h.
	Horizon time.Duration
	// ClockSkew is how much later than now an event may have happened. One from beyond counts, and says nothing of
	// the time: a wrong clock must not make everybody else late. Defaults to 1 min.
	ClockSkew time.Duration
	// Batch is how many events are read at once. Defaults to 1,000.
	Batch int
	// WriteEvery is how often results are written at most. Defaults to 500 ms.
	WriteEvery time.Duration
	// CheckpointEvery is how often a checkpoint is written at most, while events come. Defaults to 2 s.
	CheckpointEvery time.Duration
	// Lease is how long a process that says nothing keeps others from taking over. Safety does not rest on it. Defaults to 6 s.
	Lease time.Duration
	// SingleProcess says that no other process can have the job, so that a start waits for nobody's lease. Defaults to
	// others being there.
	SingleProcess bool
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes the names of runs. Defaults to entropy.System().
	Rand entropy.Source
	// Observe is told one of the Observed… constants, with the event's id. Defaults to nothing.
	Observe func(what, id string)
}

// What a job reports to Config.Observe.
const (
	ObservedDuplicate  = "duplicate"   // its id was counted before
	ObservedReused     = "reused"      // its id was counted for something else: its result waits for a recount
	ObservedLate       = "late"        // it came behind the horizon: its result waits for a recount
	ObservedDeadLetter = "dead_letter" // the program cannot read it
)

func (c Config) withDefaults() Config {
	c.Job = cmp.Or(c.Job, "main")
	c.Horizon = cmp.Or(c.Horizon, 2*time.Hour)
	c.ClockSkew = cmp.Or(c.ClockSkew, time.Minute)
	c.Batch = cmp.Or(c.Batch, 1000)
	c.WriteEvery = cmp.Or(c.WriteEvery, 500*time.Millisecond)
	c.CheckpointEvery = cmp.Or(c.CheckpointEvery, 2*time.Second)
	c.Lease = cmp.Or(c.Lease, 6*time.Second)
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or(c.Rand, entropy.System())
	if c.Observe == nil {
		c.Observe = func(string, string) {}
	}
	return c
}

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Horizon < 0 || c.ClockSkew < 0 || c.Batch < 0 || c.WriteEvery < 0 || c.CheckpointEvery < 0 {
		errs = append(errs, fmt.Errorf("stream: Horizon %v, Ahead %v, Batch %d, WriteEvery %v and CheckpointEvery %v must not be negative",
			c.Horizon, c.ClockSkew, c.Batch, c.WriteEvery, c.CheckpointEvery))
	}
	if c.Lease < 2*c.CheckpointEvery {
		errs = append(errs, fmt.Errorf("stream: Lease ≥ 2 · CheckpointEvery fails: %v < 2 · %v: processes would take over from each other", c.Lease, c.CheckpointEvery))
	}
	return errors.Join(errs...)
}

// Job computes results. Its methods must not run at the same time. Any number of processes may have one: the one
// that holds the lease works, and the others wait.
type Job[R comparable, E any] struct {
	db      store.DB
	source  Source[E]
	program Program[R, E]
	config  Config
	results *Results[R]
	// maxEvents bounds the events between two checkpoints, where the database has a limit for one transaction; 0 for none.
	maxEvents int

	running bool
	last    checkpoint
	// foreignLease is the last that was met of another process, and foreignLeaseSeenAt is when.
	foreignLease, foreignLeaseSeenAt time.Time
	// position and watermark are those behind the last event.
	position  Position
	watermark time.Time
	seen      seen
	chunks    []*chunk // of the ids, without them
	// confirmed says that the source knows of the last checkpoint.
	confirmed bool
	rows      map[R]*cell[R]
	// unwritten and unsaved are the cells that the table, or the checkpoint, does not have.
	unwritten, unsaved    []*cell[R]
	deadLetters, redriven []*deadLetter
	// events is how many came since the checkpoint.
	events    int
	writtenAt time.Time
	// touched is what each event of the batch changes.
	touched []touched[R]
}

// cell is a result in memory.
type cell[R any] struct {
	saved[R]
	unwritten, unsaved bool
}

// New returns a job. db has the Schemas of the program's tables.
func New[R comparable, E any](db store.DB, source Source[E], program Program[R, E], config Config) (*Job[R, E], error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	if program.Tables == nil || program.Row == nil || program.Step == nil {
		return nil, errors.New("stream: a program needs Tables, Row and Step")
	}
	if program.Fingerprint == nil {
		program.Fingerprint = func(E) uint32 { return 0 }
	}
	config = config.withDefaults()
	return &Job[R, E]{db: db, source: source, program: program, config: config}, nil
}

// RunOnce reads a batch of events, and writes results and a checkpoint when it is time. It returns how many events
// current were. While another process holds the lease it does nothing.
func (j *Job[R, E]) RunOnce(ctx context.Context) (int, error) {
	now := j.config.Clock.Now()
	if !j.running {
		if ok, err := j.start(ctx, now); err != nil || !ok {
			return 0, err
		}
	}
	n, err := j.read(ctx, now)
	now = j.config.Clock.Now()
	if err == nil && now.Sub(j.writtenAt) >= j.config.WriteEvery {
		err = j.write(ctx, now)
	}
	if err == nil && (now.Sub(j.last.savedAt) >= j.config.CheckpointEvery || j.maxEvents > 0 && j.events >= j.maxEvents) {
		err = j.save(ctx, now)
	}
	j.handleError(err)
	return n, err
}

// Running reports whether this process runs the job.
func (j *Job[R, E]) Running() bool { return j.running }

// TrackedIDs is how many ids of events are in memory.
func (j *Job[R, E]) TrackedIDs() int { return len(j.seen.marks) }

// handleError goes on after an error that has written nothing, and otherwise begins again with the checkpoint that is there.
func (j *Job[R, E]) handleError(err error) {
	switch {
	case err == nil:
	case retryproof.CodeOf(err) == retryproof.CodeTooLarge:
		j.maxEvents = max(1, j.events/2)
		j.running = false
	case Replaced(err) || retryproof.OutcomeOf(err) != retryproof.NotDone:
		j.running = false
	}
}

func (j *Job[R, E]) read(ctx context.Context, now time.Time) (int, error) {
	limit := j.config.Batch
	if j.maxEvents > 0 {
		limit = min(limit, j.maxEvents-j.events)
	}
	if limit <= 0 {
		return 0, nil
	}
	events, next, err := j.source.Read(ctx, limit)
	if err != nil {
		return 0, err
	}
	if err := j.count(ctx, now, events, false); err != nil {
		j.running = false // the source has given them
		return 0, err
	}
	j.position = next
	j.events += len(events)
	return len(events), nil
}

// count takes events into the state. Those that are tried again were parked, and so never counted.
func (j *Job[R, E]) count(ctx context.Context, now time.Time, events []Event[E], again bool) error {
	if err := j.touch(ctx, events); err != nil {
		return err
	}
	ahead, late := now.Add(j.config.ClockSkew), j.watermark.Add(-j.config.Horizon)
	for i := range events {
		e, t := &events[i], j.touched[i]
		if e.ID != "" {
			what := ""
			if !again {
				what = j.classify(e, late)
			}
			switch {
			case t.unreadable != nil && (what == "" || what == ObservedLate):
				what = ObservedDeadLetter
				j.deadLetters = append(j.deadLetters, e.deadLetter(j.config.Job, t.unreadable, now))
			case t.cell == nil: // it counts nowhere
			case what == "":
				t.cell.row = j.program.Step(t.cell.row, e.Data)
				j.changed(t.cell)
			case what != ObservedDuplicate:
				t.cell.recount = now
				j.markUnsaved(t.cell)
			}
			if what != "" {
				j.config.Observe(what, e.ID)
			}
		}
		if e.At.After(j.watermark) && !e.At.After(ahead) {
			j.watermark, late = e.At, e.At.Add(-j.config.Horizon)
		}
	}
	return nil
}

// classify remembers an event that comes for the first time, and in time: "". Otherwise it says what it is.
func (j *Job[R, E]) classify(e *Event[E], late time.Time) string {
	id, fingerprint := digestOf(e.ID), j.program.Fingerprint(e.Data)
	switch was, known := j.seen.marks[id]; {
	case known && was.fingerprint == fingerprint:
		return ObservedDuplicate
	case known:
		return ObservedReused
	case !e.At.After(late):
		return ObservedLate
	}
	j.seen.add(id, e.At, fingerprint)
	return ""
}

// touched is what an event changes: a result, or none, with the reason where the program cannot read the event.
type touched[R any] struct {
	cell       *cell[R]
	unreadable error
}

// touch finds the results of the events, and reads those that are not in memory.
func (j *Job[R, E]) touch(ctx context.Context, events []Event[E]) error {
	j.touched = j.touched[:0]
	var missing []*cell[R]
	for i := range events {
		var t touched[R]
		if events[i].ID != "" {
			row, err := j.program.Row(events[i].Data)
			if err == nil {
				t.cell, missing = j.cell(row, missing)
			} else if !errors.Is(err, ErrIgnored) {
				t.unreadable = err
			}
		}
		j.touched = append(j.touched, t)
	}
	return j.load(ctx, missing)
}

// cell gives the result with a key. A new one joins those that must be loaded.
func (j *Job[R, E]) cell(key R, missing []*cell[R]) (*cell[R], []*cell[R]) {
	c := j.rows[key]
	if c == nil {
		c = &cell[R]{saved: saved[R]{job: j.config.Job, row: key}}
		j.rows[key] = c
		missing = append(missing, c)
	}
	return c, missing
}

// load gives cells what the checkpoint has for them. After an error the memory is of no use.
func (j *Job[R, E]) load(ctx context.Context, cells []*cell[R]) error {
	if len(cells) == 0 {
		return nil
	}
	t := j.program.Tables
	keys := make([]R, len(cells))
	for i, c := range cells {
		keys[i] = c.row
	}
	found, err := t.read(ctx, j.db, t.state.Schema, j.config.Job, keys)
	if err != nil {
		j.running = false
		return err
	}
	for i, r := range found {
		if r != nil {
			cells[i].saved = *t.state.Decode(j.db.ID(), r)
		}
	}
	return nil
}

func (j *Job[R, E]) changed(c *cell[R]) {
	if !c.unwritten {
		c.unwritten = true
		j.unwritten = append(j.unwritten, c)
	}
	j.markUnsaved(c)
}

func (j *Job[R, E]) markUnsaved(c *cell[R]) {
	if !c.unsaved {
		c.unsaved = true
		j.unsaved = append(j.unsaved, c)
	}
}
