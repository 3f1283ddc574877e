package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Event is one input of a job. A source may deliver it more than once.
type Event[E any] struct {
	// ID identifies the event across redeliveries. An event without an ID is a heartbeat: it only
	// advances the watermark, the newest event time that the job has seen.
	ID string
	// At is the event time. It must be the same in every redelivery.
	At time.Time
	// Data is the payload. It is stored as JSON if the event is dead-lettered.
	Data E
}

// Position is an opaque offset defined by a source. The empty position is the beginning.
type Position string

// Source delivers events roughly in event-time order. An event at least Config.Horizon older than
// the newest one is late: it is not counted, and the application must recompute its result.
type Source[E any] interface {
	// Seek moves the source to a position stored in a checkpoint. All events after that position are
	// delivered again.
	Seek(ctx context.Context, at Position) error
	// Read returns up to limit events, possibly none, and the position after them.
	Read(ctx context.Context, limit int) ([]Event[E], Position, error)
	// Confirm reports that the job will not seek before at, so the source may discard earlier
	// events.
	Confirm(ctx context.Context, at Position) error
}

// Program defines what a job computes. Its functions must be pure, so that reprocessing the same
// events produces the same results.
type Program[R comparable, E any] struct {
	Tables *Tables[R]
	// Row returns the result row that an event affects, with only its key fields set, such as the
	// merchant and day. Return [ErrIgnored] to skip the event; any other error stores it as a dead
	// letter.
	Row func(E) (R, error)
	// Step returns a result row updated with one event, for example with its amount added to a
	// total.
	Step func(R, E) R
	// Fingerprint hashes an event's content to detect an ID that is reused for a different event.
	// If nil, reuse is not detected.
	Fingerprint func(E) uint32
}

// ErrIgnored is returned by Program.Row to skip an event.
var ErrIgnored = errors.New("stream: event ignored")

// Config configures a [Job]. The zero value is valid.
type Config struct {
	// Job is the name under which results are stored. Defaults to "main".
	Job string

	// Horizon is the age, relative to the newest event, at which an event is no longer counted.
	// Event IDs are kept that long for deduplication. Defaults to 2 h.
	Horizon time.Duration

	// ClockSkew is how far an event time may be in the future. Events beyond it are counted but do
	// not advance the watermark (the newest event time seen), so one wrong clock cannot make all
	// other events late. Defaults to 1 min.
	ClockSkew time.Duration

	// Batch is the maximum number of events per read. Defaults to 1,000.
	Batch int

	// WriteEvery is the minimum interval between writes of changed results to the table that
	// readers query. Defaults to 500 ms.
	WriteEvery time.Duration

	// CheckpointEvery is the minimum interval between checkpoints. Defaults to 2 s.
	CheckpointEvery time.Duration

	// PublishOnCheckpoint writes results only in the transaction of a checkpoint, so readers never see
	// one that a crash takes back. They are then as old as the last checkpoint, and WriteEvery has no
	// effect. Defaults to false.
	PublishOnCheckpoint bool

	// Lease is how long other processes wait before taking over the job from an unresponsive one.
	// Correctness does not depend on it, because a replaced process cannot write. Defaults to 6 s.
	Lease time.Duration

	// SingleProcess declares that no other process runs the job, so a restarted process does not
	// wait for its earlier lease on the job to expire. Defaults to false.
	SingleProcess bool

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock

	// Rand is the source of the random ID that identifies each start of the job. Defaults to
	// crypto/rand.
	Rand rand.Source

	// Observe is called for each event that is a duplicate, reuses an ID, is late or is
	// dead-lettered, with the matching Observed constant and the event's ID. Optional.
	Observe func(what, id string)
}

// Values of the what argument of Config.Observe: the reasons why an event was not counted.
const (
	// ObservedDuplicate reports an event whose ID and content were already seen.
	ObservedDuplicate = "duplicate"
	// ObservedReused reports a known event ID with different content. Its result row needs a
	// recount.
	ObservedReused = "reused"
	// ObservedLate reports an event that is at least Config.Horizon older than the newest one. Its
	// result row needs a recount.
	ObservedLate = "late"
	// ObservedDeadLetter reports an event that became a dead letter because Program.Row failed.
	ObservedDeadLetter = "dead_letter"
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
	c.Rand = cmp.Or[rand.Source](c.Rand, entropy.System())
	if c.Observe == nil {
		c.Observe = func(string, string) {}
	}
	return c
}

// Validate reports all problems with the configuration.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Horizon < 0 || c.ClockSkew < 0 || c.Batch < 0 || c.WriteEvery < 0 || c.CheckpointEvery < 0 {
		errs = append(errs, fmt.Errorf("stream: Horizon %v, ClockSkew %v, Batch %d, "+
			"WriteEvery %v and CheckpointEvery %v must not be negative",
			c.Horizon, c.ClockSkew, c.Batch, c.WriteEvery, c.CheckpointEvery))
	}
	if c.Lease < 2*c.CheckpointEvery {
		errs = append(errs, fmt.Errorf(
			"stream: Lease (%v) must be at least twice CheckpointEvery (%v), or it can expire between renewals",
			c.Lease, c.CheckpointEvery))
	}
	return errors.Join(errs...)
}

// Job aggregates the events of a [Source] into result rows of type R, such as daily totals. It is
// not safe for concurrent use. Several processes may run the same job: one holds the lease and the
// others stand by.
type Job[R comparable, E any] struct {
	db      store.DB
	source  Source[E]
	program Program[R, E]
	config  Config
	results *Results[R]

	// maxEvents limits the events per checkpoint to fit the database's transaction size. Zero
	// means no limit.
	maxEvents int

	running bool
	last    checkpoint

	// foreignLease is the expiry of another process's lease on the job, as last read.
	// foreignLeaseSeenAt is when that value was first read, which shows how long the lease has gone
	// without renewal.
	foreignLease, foreignLeaseSeenAt time.Time

	// position is the source offset after the last event read, and watermark is the newest event
	// time so far. Both can be ahead of the checkpoint.
	position  Position
	watermark time.Time
	seen      seen
	chunks    []*chunk // the stored batches of event IDs; the IDs themselves are in seen

	// confirmed is true once the position of the last checkpoint was passed to Source.Confirm.
	confirmed bool
	rows      map[R]*cell[R]

	// unwritten holds the changed results that are not yet in the results table, and unsaved those
	// that are not yet in a checkpoint.
	unwritten, unsaved    []*cell[R]
	deadLetters, redriven []*deadLetter

	// events counts the events read since the last checkpoint.
	events    int
	writtenAt time.Time

	// touched holds the result row that each event of the current batch affects.
	touched []touched[R]
}

// cell is one result row cached in memory, with flags that track whether its changes have reached
// the results table and a checkpoint.
type cell[R any] struct {
	saved[R]
	unwritten, unsaved, published bool
}

// New returns a Job. db must contain program.Tables.Schemas().
func New[R comparable, E any](
	db store.DB,
	source Source[E],
	program Program[R, E],
	config Config,
) (*Job[R, E], error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	if program.Tables == nil || program.Row == nil || program.Step == nil {
		return nil, errors.New("stream: Program.Tables, Program.Row and Program.Step are required")
	}
	if err := store.RequireTables(db, "program.Tables.Schemas()", program.Tables.Schemas()); err != nil {
		return nil, err
	}
	if program.Fingerprint == nil {
		program.Fingerprint = func(E) uint32 { return 0 }
	}
	config = config.withDefaults()
	return &Job[R, E]{db: db, source: source, program: program, config: config}, nil
}

// RunOnce processes one batch of events and returns their number. It then writes the changed
// results if Config.WriteEvery has passed since the last write, and saves a checkpoint if
// Config.CheckpointEvery has passed or the checkpoint has reached its size limit. It does nothing
// while another process holds the job's lease.
func (j *Job[R, E]) RunOnce(ctx context.Context) (int, error) {
	now := j.config.Clock.Now()
	if !j.running {
		if ok, err := j.start(ctx, now); err != nil || !ok {
			return 0, err
		}
	}

	n, err := j.read(ctx, now)
	now = j.config.Clock.Now()
	switch {
	case err != nil:
	case now.Sub(j.last.savedAt) >= j.config.CheckpointEvery || j.maxEvents > 0 && j.events >= j.maxEvents:
		err = j.save(ctx, now) // it writes the results too
	case now.Sub(j.writtenAt) >= j.config.WriteEvery:
		err = j.write(ctx, now)
	}

	j.handleError(err)
	return n, err
}

// Running reports whether this process is the one that currently runs the job, rather than a
// standby.
func (j *Job[R, E]) Running() bool { return j.running }

// handleError decides how the job continues after err. If err left the stored state unchanged and a
// plain retry can succeed, the job keeps its state in memory. Otherwise handleError clears j.running,
// which makes the next RunOnce restart from the last checkpoint. After a transaction that was too
// large, it also halves the number of events per checkpoint.
func (j *Job[R, E]) handleError(err error) {
	switch {
	case err == nil:
	case retrytype.CodeOf(err) == retrytype.CodeTooLarge:
		j.maxEvents = max(1, j.events/2)
		j.running = false
	case Replaced(err) || retrytype.OutcomeOf(err) != retrytype.NotDone:
		j.running = false
	}
}

// read reads one batch from the source, applies it to the results in memory and returns its size. It
// reads no more than fits in the next checkpoint.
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
		j.running = false // the source has moved past these events
		return 0, err
	}

	j.position = next
	j.events += len(events)
	return len(events), nil
}

// count applies events to the results in memory, and advances the watermark, the newest event time.
// again is true for dead-lettered events that are being retried, which skip deduplication because
// they were never counted.
func (j *Job[R, E]) count(ctx context.Context, now time.Time, events []Event[E], again bool) error {
	if err := j.touch(ctx, events); err != nil {
		return err
	}

	// ahead and late are cutoffs for event times. An event later than ahead comes from a wrong clock,
	// and must not advance the watermark. An event at or before late is too old to deduplicate,
	// because the IDs of events that old are not kept.
	ahead, late := now.Add(j.config.ClockSkew), j.watermark.Add(-j.config.Horizon)
	for i := range events {
		e, t := &events[i], j.touched[i]
		if e.ID != "" { // an event without an ID only advances the watermark
			what := "" // why the event is not counted, or "" if it is
			if !again {
				what = j.classify(e, late)
			}

			switch {
			case t.unreadable != nil && (what == "" || what == ObservedLate): // Program.Row has failed
				what = ObservedDeadLetter
				j.deadLetters = append(j.deadLetters, e.deadLetter(j.config.Job, t.unreadable, now))
			case t.cell == nil: // ignored by the program
			case what == "":
				t.cell.row = j.program.Step(t.cell.row, e.Data)
				j.changed(t.cell)
			case what != ObservedDuplicate: // late, or a reused ID: the application must recount the row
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

// classify decides whether to count e. If its ID is new and its time is after the cutoff late, it
// records the ID and returns "". Otherwise it returns the reason: ObservedDuplicate, ObservedReused
// or ObservedLate.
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

// touched holds the cached result row that one event affects, or the error that Program.Row
// returned for that event.
type touched[R any] struct {
	cell       *cell[R]
	unreadable error
}

// touch finds the result row that each event affects and lists those rows in j.touched. Rows that
// are not yet cached are loaded from the last checkpoint.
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

// cell returns the cached result for key. If there is none, it caches an empty one and appends it
// to missing, the list of results that the caller must load.
func (j *Job[R, E]) cell(key R, missing []*cell[R]) (*cell[R], []*cell[R]) {
	c := j.rows[key]
	if c == nil {
		c = &cell[R]{saved: saved[R]{job: j.config.Job, row: key}}
		j.rows[key] = c
		missing = append(missing, c)
	}
	return c, missing
}

// load fills the given cache entries with their result rows as of the last checkpoint. After an
// error, the job discards its in-memory state and restarts from the checkpoint.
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

// changed queues a modified result for both the next write to the results table and the next
// checkpoint.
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
