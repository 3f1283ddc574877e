package story

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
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

// turnoversJob sums payments by merchant. Version 1 has a bug: it includes declined
// payments.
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

// totals is a stream job together with its source and sink.
type totals struct {
	st *stage
	// rule is the disabled safeguard, or empty for the correct job.
	rule string
	db   store.DB
	job  *stream.Job[turnover, change]
	// version counts from 1. next indexes the next change, and copies are pending
	// duplicates.
	version, next int
	copies        []change
	// ready is when the source resumes after a restart.
	ready time.Duration
	// seen, if non-nil, is an external deduplication cache that a restore does not rewind.
	seen      map[string]bool
	lastShown string
	sink      map[string]int64
}

// newTotals creates the correct stream job and, if the branch has one, its mutant.
func (st *stage) newTotals() {
	st.changes = append([]change{
		{ID: "the opening balance", Merchant: merchant, Amount: st.p.Opening, Succeeded: true},
	},
		st.changes...)
	st.totals = []*totals{{st: st}}
	if rule := st.env.streamMutant; rule != "" {
		st.totals = append(st.totals, &totals{st: st, rule: rule})
	}

	for _, t := range st.totals {
		mem := memory.NewFrom(sim.FixedRand{})
		if t.db = mem; t.rule != "" {
			now := func() time.Time { return sim.Epoch.Add(st.w.Now()) }
			t.db = without(t.rule).Rows(now).Wrap(mem)
		}
		if t.rule == "checkpointed-dedup" {
			t.seen = map[string]bool{}
		}
	}
}

// start starts the next version of the job.
func (t *totals) start() {
	t.version++
	p, d := t.st.w.AddProcess("stream job")
	var err error
	t.job, err = stream.New(t.db, t, turnoversJob(t.version), stream.Config{
		Horizon:         t.st.p.Horizon,
		CheckpointEvery: t.st.p.CheckpointEvery,
		Lease:           2*t.st.p.CheckpointEvery + time.Second,
		SingleProcess:   true,
		Clock:           p.Clock(),
		Rand:            d.Rand,
		Observe:         t.observed,
	})
	t.st.recordErr(err)
}

// addLine adds a timeline line. If the branch has a mutant job, only that job is narrated.
func (t *totals) addLine(where, op, what string) {
	if t == t.st.totals[len(t.st.totals)-1] {
		t.st.addLine(where, op, op, what)
	}
}

func (t *totals) observed(what, id string) {
	t.addLine("stream job", what,
		"a duplicate of "+id+
			map[string]string{
				stream.ObservedDuplicate: " is detected and not counted",
				stream.ObservedLate:      " is too late: its merchant is queued for a recount",
			}[what])
}

// poll runs the job once and records the contents of the sink under tag.
func (t *totals) poll(tag string) {
	_, err := t.job.RunOnce(background)
	t.st.recordErr(err)
	now := t.shown()
	if now != t.lastShown {
		t.lastShown = now
		t.addLine("sink", "sink", now)
	}
	if t.rule != "" {
		tag += ", without " + t.rule
	}
	t.st.setFinal(tag, now)
}

// shown formats the sink as readers see it. A transactional sink shows the last checkpoint.
func (t *totals) shown() string {
	var all []string
	t.sink = map[string]int64{}
	add := func(r turnover) bool {
		t.sink[r.merchant] = r.total
		all = append(all, r.merchant+" "+amount(r.total))
		return true
	}
	if t.st.env.transactionalSink {
		t.st.recordErr(t.job.Each(background, add))
	} else {
		t.st.recordErr(turnovers.Each(background, t.db, "main", nil, nil, add))
	}

	return strings.Join(all, ", ")
}

// Seek implements stream.Source. After a restart, reading resumes one pollDelay later.
func (t *totals) Seek(_ context.Context, at stream.Position) error {
	t.next, _ = strconv.Atoi(string(at)) // "" is the beginning
	if t.version > 1 {
		t.ready = t.st.w.Now() + pollDelay
	}
	if t.st.env.rewindSource {
		t.next = 0
	}
	return nil
}

// Read implements stream.Source. It returns duplicates, new changes and a heartbeat.
func (t *totals) Read(_ context.Context, _ int) ([]stream.Event[change], stream.Position, error) {
	now := t.st.w.Now()
	if now < t.ready {
		return nil, stream.Position(strconv.Itoa(t.next)), nil
	}

	var out []stream.Event[change]
	emit := func(c change) {
		if t.seen[c.ID] {
			t.addLine("stream job", "cache", "the cache already contains "+c.ID+": dropped")
			return
		}
		if t.seen != nil {
			t.seen[c.ID] = true
		}
		t.addLine("stream job", "read",
			fmt.Sprintf("reads %s: %s, %s", c.ID, c.Merchant, amount(c.Amount)))
		out = append(out, stream.Event[change]{ID: c.ID, At: sim.Epoch.Add(c.At), Data: c})
	}
	for _, c := range t.copies {
		emit(c)
	}

	t.copies = nil
	for ; t.next < len(t.st.changes) && t.st.changes[t.next].At+t.st.p.StreamDelay <= now; t.next++ {
		emit(t.st.changes[t.next])
	}

	out = append(out, stream.Event[change]{At: sim.Epoch.Add(now - t.st.p.StreamDelay)})
	return out, stream.Position(strconv.Itoa(t.next)), nil
}

// Confirm implements stream.Source.
func (*totals) Confirm(context.Context, stream.Position) error { return nil }
