package sim

import (
	"encoding/binary"
	"fmt"
	"time"
)

// Event is one line of a trace: something that happened at a seam.
type Event struct {
	// N counts from 1, At is the true virtual time.
	N  int
	At time.Duration
	// Where is the actor, What the call and How it went: "ok", "lost", "crash".
	Where, What, How string
	// About names the payment, the message or the key's holder; may be empty.
	About string
}

// String is the event as one line.
func (e Event) String() string {
	return fmt.Sprintf("%6d %12.6f %-9s %-22s %-10s %s", e.N, e.At.Seconds(), e.Where, e.What, e.How, e.About)
}

// Trace hashes every event, and keeps them when asked to.
type Trace struct {
	hash uint64
	n    int
	// Events are kept with Options.KeepTrace.
	Events []Event
}

const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

// word hashes a word: FNV-1a over eight bytes at a time, whose high bits are folded
// down, since its multiplication only carries upwards.
func (t *Trace) word(w uint64) {
	h := (t.hash ^ w) * fnvPrime
	t.hash = h ^ h>>32
}

// mix hashes a string, its length before it.
func (t *Trace) mix(s string) {
	t.word(uint64(len(s)))
	for ; len(s) >= 8; s = s[8:] {
		t.word(binary.LittleEndian.Uint64([]byte(s[:8])))
	}
	var rest uint64
	for i := range len(s) {
		rest |= uint64(s[i]) << (8 * i)
	}
	t.word(rest)
}

// note adds an event to the trace, now.
func (w *World) note(where, what, how, about string) {
	t := &w.trace
	t.n++
	t.word(uint64(w.now))
	t.mix(where)
	t.mix(what)
	about = inside(about)
	t.mix(how)
	t.mix(about)
	if w.options.KeepTrace {
		t.Events = append(t.Events, Event{N: t.n, At: w.now, Where: where, What: what, How: how, About: about})
	}
}

// Hash names the run: two runs of one seed have one hash.
func (t *Trace) Hash() string { return fmt.Sprintf("%016x", t.hash) }

// Len is how many events there were.
func (t *Trace) Len() int { return t.n }

// Hash is a running hash over the hashes of several runs.
type Hash struct{ t Trace }

// NewHash returns an empty hash.
func NewHash() *Hash { return &Hash{t: Trace{hash: fnvOffset}} }

// Add adds one run's hash.
func (h *Hash) Add(hash string) { h.t.mix(hash) }

// String is the hash.
func (h *Hash) String() string { return h.t.Hash() }
