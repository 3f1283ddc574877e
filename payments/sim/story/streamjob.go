package story

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/store"
)

// change is a record of the ledger's change stream: a payment has reached a final state.
type change struct {
	ID, Merchant string
	Amount       int64
	Succeeded    bool
	At           time.Duration
}

// turnover is the sum of a merchant's payments.
type turnover struct {
	merchant string
	total    int64
}

var turnovers = stream.NewTables("turnovers", func(t *turnover, c *store.Columns) {
	store.Text(c, "merchant", &t.merchant)
	c.Key()
	c.Changes()
	store.Int(c, "total", &t.total)
})

// turnoversJob returns a stream job that sums payments by merchant. Version 1 has a deliberate bug:
// it includes declined payments.
func turnoversJob(version int) stream.Program[turnover, change] {
	return stream.Program[turnover, change]{
		Tables: turnovers,
		Row: func(c change) (turnover, error) {
			if version > 1 && !c.Succeeded {
				return turnover{}, stream.ErrIgnored
			}
			return turnover{merchant: c.Merchant}, nil
		},
		Step: func(t turnover, c change) turnover { t.total += c.Amount; return t },
	}
}

// totals is a stream job that sums payments by merchant, together with its input (source) and its
// output table (sink).
type totals struct {
	*stage
	// rule names the safeguard that is disabled in this job. It is empty for the correct job.
	rule string
	db   store.DB
	job  *stream.Job[turnover, change]
	// version counts the stream job's starts, each of which runs the next version of its code. next
	// is the index of the next ledger change to read, and copies are duplicate changes waiting to be
	// delivered.
	version, next int
	copies        []change
	// ready is the virtual time at which the stream job can read ledger changes again after a
	// restart.
	ready time.Duration
	// seen, if not nil, holds the IDs of the ledger changes already read, to drop duplicates. It is a
	// deliberate defect: it is not checkpointed, so restoring a checkpoint does not roll it back.
	seen      map[string]bool
	lastShown string
	sink      map[string]int64
}

// newTotals creates the correct stream job and, if the scenario disables a safeguard, a second job
// without it.
func (st *stage) newTotals() {
	st.changes = append([]change{
		{ID: "the opening balance", Merchant: merchant, Amount: st.p.Opening, Succeeded: true},
	},
		st.changes...)
	st.totals = []*totals{{stage: st}}
	if rule := st.env.streamMutant; rule != "" {
		st.totals = append(st.totals, &totals{stage: st, rule: rule})
	}

	for _, t := range st.totals {
		t.db = newDB()
		if t.rule != "" {
			t.db = without(t.rule).Rows(st.clockTime).Wrap(t.db)
		}
		if t.rule == "checkpointed-dedup" {
			t.seen = map[string]bool{}
		}
	}
}

// start starts the next version of the stream job, which resumes from the last checkpoint, if any.
func (t *totals) start() {
	t.version++
	p, d := t.w.AddProcess("stream job")
	var err error
	t.job, err = stream.New(t.db, t, turnoversJob(t.version), stream.Config{
		Horizon:             t.p.Horizon,
		CheckpointEvery:     t.p.CheckpointEvery,
		PublishOnCheckpoint: t.env.transactionalSink,
		Lease:               2*t.p.CheckpointEvery + time.Second,
		SingleProcess:       true,
		Clock:               p.Clock(),
		Rand:                d.Rand,
		Observe:             t.observed,
	})
	t.recordErr(err)
}

// note adds a timeline line for this stream job. If the scenario also runs a deliberately broken
// job, only that job's lines are added.
func (t *totals) note(where, op, format string, args ...any) {
	if t == t.totals[len(t.totals)-1] {
		t.addLine(where, op, op, format, args...)
	}
}

// observed adds to the timeline that the stream job did not count the change id. what is the
// reason: it is a duplicate, or too late.
func (t *totals) observed(what, id string) {
	t.note("stream job", what, "a duplicate of %s %s", id, map[string]string{
		stream.ObservedDuplicate: "is detected and not counted",
		stream.ObservedLate:      "is too late: its merchant is queued for a recount",
	}[what])
}

// poll runs one iteration of the stream job and records its output totals in Result.Finals, under
// the name tag.
func (t *totals) poll(tag string) {
	_, err := t.job.RunOnce(background)
	t.recordErr(err)
	now := t.shown()
	if now != t.lastShown {
		t.lastShown = now
		t.note("sink", "sink", "%s", now)
	}
	if t.rule != "" {
		tag += ", without " + t.rule
	}
	t.setFinal(tag, now)
}

// shown formats the stream job's output totals as readers see them.
func (t *totals) shown() string {
	var all []string
	t.sink = map[string]int64{}
	add := func(r turnover) bool {
		t.sink[r.merchant] = r.total
		all = append(all, r.merchant+" "+dollars(r.total))
		return true
	}
	t.recordErr(turnovers.Each(background, t.db, "main", nil, nil, add))
	return strings.Join(all, ", ")
}

// Seek implements stream.Source: it moves to position at in the list of ledger changes. After a
// restart, reading resumes one pollDelay later.
func (t *totals) Seek(_ context.Context, at stream.Position) error {
	t.next, _ = strconv.Atoi(string(at)) // "" is the beginning
	if t.version > 1 {
		t.ready = t.w.Now() + pollDelay
	}
	if t.env.rewindSource {
		t.next = 0
	}
	return nil
}

// Read implements stream.Source. It returns any duplicates that the scenario has injected, the
// ledger changes that are at least Params.StreamDelay old, and an empty event that advances the
// job's event time.
func (t *totals) Read(_ context.Context, _ int) ([]stream.Event[change], stream.Position, error) {
	now := t.w.Now()
	if now < t.ready {
		return nil, stream.Position(strconv.Itoa(t.next)), nil
	}

	var out []stream.Event[change]
	emit := func(c change) {
		if t.seen[c.ID] {
			t.note("stream job", "cache", "the cache already contains %s: dropped", c.ID)
			return
		}
		if t.seen != nil {
			t.seen[c.ID] = true
		}
		t.note("stream job", "read", "reads %s: %s, %s", c.ID, c.Merchant, dollars(c.Amount))
		out = append(out, stream.Event[change]{ID: c.ID, At: sim.Epoch.Add(c.At), Data: c})
	}
	for _, c := range t.copies {
		emit(c)
	}

	t.copies = nil
	for ; t.next < len(t.changes) && t.changes[t.next].At+t.p.StreamDelay <= now; t.next++ {
		emit(t.changes[t.next])
	}

	out = append(out, stream.Event[change]{At: sim.Epoch.Add(now - t.p.StreamDelay)})
	return out, stream.Position(strconv.Itoa(t.next)), nil
}

// Confirm implements stream.Source. It does nothing, because the simulated source keeps every
// change.
func (*totals) Confirm(context.Context, stream.Position) error { return nil }
