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

// change is a final state that a payment has reached: what the ledger's change stream gives.
type change struct {
	ID, Merchant string
	Amount       int64
	Succeeded    bool
	At           time.Duration
}

// turnover is what a merchant's payments come to.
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

// turnoversJob counts payments. Version 1 counts declined ones, too.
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

// totals is a stream job with its sink.
type totals struct {
	st *stage
	// rule is what the job lacks, "" for nothing.
	rule string
	db   store.DB
	job  *stream.Job[turnover, change]
	// version is the job's, from 1; next is the change that it reads next, and copies are changes that come again.
	version, next int
	copies        []change
	// ready is when the stream gives something again after a restart.
	ready time.Duration
	// seen is a cache outside of the job; nil without one.
	seen map[string]bool
	said string
	sink map[string]int64
}

// newTotals returns the job of the branch, and beside it the one that lacks a rule, if the branch is about that.
func (st *stage) newTotals() {
	st.changes = append([]change{{ID: "the opening balance", Merchant: merchant, Amount: st.p.Opening, Succeeded: true}}, st.changes...)
	st.totals = []*totals{{st: st}}
	if rule := st.setting.sink; rule != "" {
		st.totals = append(st.totals, &totals{st: st, rule: rule})
	}
	for _, t := range st.totals {
		mem := memory.NewFrom(sim.SameLedger{})
		if t.db = mem; t.rule != "" {
			t.db = without(t.rule).Totals(mem, func() time.Time { return sim.Epoch.Add(st.w.Now()) })
		}
		if t.rule == "checkpointed-dedup" {
			t.seen = map[string]bool{}
		}
	}
}

// start starts the next version of the job.
func (t *totals) start() {
	t.version++
	p, d := t.st.w.Enter("stream job")
	var err error
	t.job, err = stream.New(t.db, t, turnoversJob(t.version), stream.Config{Horizon: t.st.p.Horizon, CheckpointEvery: t.st.p.CheckpointEvery,
		Lease: 2*t.st.p.CheckpointEvery + time.Second, SingleProcess: true, Clock: p.Clock(), Rand: d.Rand, Observe: t.observed})
	t.st.note(err)
}

// say tells what the job of interest does: the one that lacks a rule, if there is one.
func (t *totals) say(where, op, what string) {
	if t == t.st.totals[len(t.st.totals)-1] {
		t.st.say(where, op, op, what)
	}
}

func (t *totals) observed(what, id string) {
	t.say("stream job", what, "a copy of "+id+map[string]string{stream.ObservedDuplicate: " is known: not counted again", stream.ObservedLate: " is too late: its merchant waits for a recount"}[what])
}

// look lets the job read what there is, and writes down what the sink shows then.
func (t *totals) look(tag string) {
	_, err := t.job.RunOnce(background)
	t.st.note(err)
	now := t.shown()
	if now != t.said {
		t.said = now
		t.say("sink", "sink", now)
	}
	if t.rule != "" {
		tag += ", without " + t.rule
	}
	t.st.end(tag, now)
}

// shown is the sink as readers see it. One that commits with the checkpoints shows what they have.
func (t *totals) shown() string {
	var all []string
	t.sink = map[string]int64{}
	add := func(r turnover) bool {
		t.sink[r.merchant] = r.total
		all = append(all, r.merchant+" "+amount(r.total))
		return true
	}
	if t.st.setting.commits {
		t.st.note(t.job.Each(background, add))
	} else {
		t.st.note(turnovers.Each(background, t.db, "main", nil, nil, add))
	}
	return strings.Join(all, ", ")
}

// Seek implements stream.Source. What follows comes a moment later.
func (t *totals) Seek(_ context.Context, at stream.Position) error {
	t.next, _ = strconv.Atoi(string(at)) // "" is the beginning
	if t.version > 1 {
		t.ready = t.st.w.Now() + moment
	}
	if t.st.setting.older {
		t.next = 0
	}
	return nil
}

// Read implements stream.Source: changes, copies of changes, and a heartbeat behind them.
func (t *totals) Read(_ context.Context, _ int) ([]stream.Event[change], stream.Position, error) {
	now := t.st.w.Now()
	if now < t.ready {
		return nil, stream.Position(strconv.Itoa(t.next)), nil
	}
	var out []stream.Event[change]
	give := func(c change) {
		if t.seen[c.ID] {
			t.say("stream job", "cache", "the cache knows "+c.ID+": dropped")
			return
		}
		if t.seen != nil {
			t.seen[c.ID] = true
		}
		t.say("stream job", "read", fmt.Sprintf("reads %s: %s, %s", c.ID, c.Merchant, amount(c.Amount)))
		out = append(out, stream.Event[change]{ID: c.ID, At: sim.Epoch.Add(c.At), Data: c})
	}
	for _, c := range t.copies {
		give(c)
	}
	t.copies = nil
	for ; t.next < len(t.st.changes) && t.st.changes[t.next].At+t.st.p.StreamDelay <= now; t.next++ {
		give(t.st.changes[t.next])
	}
	out = append(out, stream.Event[change]{At: sim.Epoch.Add(now - t.st.p.StreamDelay)})
	return out, stream.Position(strconv.Itoa(t.next)), nil
}

// Confirm implements stream.Source.
func (*totals) Confirm(context.Context, stream.Position) error { return nil }
