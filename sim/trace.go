package sim

import (
	"encoding/binary"
	"fmt"
	"strings"
	"time"
)

// Event is one entry in a trace.
type Event struct {
	// N is the position in the trace, starting at 1.
	N int
	// At is the virtual time of the event, measured from the start of the simulation.
	At time.Duration
	// Process is the name of the process, and Op the name of the call.
	Process, Op string
	// Outcome is one of the Outcome constants, an HTTP status or another short description.
	Outcome string
	// Subject is the ID of the affected payment, row or message. It may be empty.
	Subject string
}

// The common values of [Event.Op], which names a call in a trace. Database calls are named as in
// [StoreCall]. OpSetDeadline is never traced; it is only for [ScriptedFault.Op].
const (
	OpBoot           = "boot"
	OpPause          = "pause" // a process was paused; Event.Outcome is the duration
	OpSetDeadline    = "set deadline"
	OpPSPCharge      = "psp charge"
	OpPSPRefund      = "psp refund"
	OpPSPFindRefunds = "psp find refunds"
	OpLogAppend      = "log append"
	OpLogCommit      = "log commit"
	OpQueueSend      = "queue send"
	OpQueueReceive   = "queue receive"
	OpQueueAck       = "queue ack"
	OpPushSend       = "push send"
	OpHTTP           = "http " // an HTTP request; Message.Label follows this prefix
	OpWebhook        = OpHTTP + webhookLabel
)

// ProcessorName is the [Event.Process] of events at the payment provider.
const ProcessorName = "psp"

const webhookLabel = "webhook"

// The common values of [Event.Outcome], which records in a trace what happened to a call.
const (
	OutcomeOK           = "ok"
	OutcomeArrived      = "arrived"       // an HTTP request reached its handler
	OutcomeCrash        = "crash"         // the process was killed at this call
	OutcomeRejected     = "rejected"      // the call failed without taking effect
	OutcomeConflict     = "conflict"      // the store reported a lock conflict
	OutcomeRequestLost  = "request lost"  // the request never arrived
	OutcomeResponseLost = "response lost" // the call was executed, but its response was lost
	OutcomeNoResponse   = "no response"   // the caller got no response; the call may commit later
	OutcomeTimedOut     = "timed out"     // the caller stopped waiting
	OutcomeDuplicate    = "duplicate"     // the network delivered a second copy
)

// String formats the event as one line.
func (e Event) String() string {
	return fmt.Sprintf("%6d %12.6f %-10s %-24s %-13s %s", e.N, e.At.Seconds(), e.Process, e.Op, e.Outcome, e.Subject)
}

// Trace is the history of a simulation: its calls, faults and crashes, in order.
type Trace struct {
	hash uint64
	n    int
	// Events holds the trace's events in order. It is empty unless Options.KeepTrace is set.
	Events []Event
}

const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

// word adds w to the trace's hash. It is FNV-1a applied to eight bytes at a time. Multiplication
// never carries high bits into low ones, so word also XORs the high half into the low half.
func (t *Trace) word(w uint64) {
	h := (t.hash ^ w) * fnvPrime
	t.hash = h ^ h>>32
}

// mix adds the length and bytes of s to the trace's hash.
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

// record appends an event to the trace.
func (w *World) record(process, op, outcome, subject string) {
	subject = localID(subject)
	if strings.HasPrefix(subject, "pi_") || isAdjustment(subject) {
		subject, _, _ = strings.Cut(subject, "_") // the rest is derived from the installation ID
	}

	t := &w.trace
	t.n++
	t.word(uint64(w.now))
	t.mix(process)
	t.mix(op)
	t.mix(outcome)
	t.mix(subject)

	if w.options.KeepTrace {
		t.Events = append(t.Events, Event{t.n, w.now, process, op, outcome, subject})
	}
}

// Hash returns a hash of all events. Runs of the same plan have the same hash.
func (t *Trace) Hash() string { return fmt.Sprintf("%016x", t.hash) }

// Len returns the number of events.
func (t *Trace) Len() int { return t.n }

// Hash combines the trace hashes of several simulations into one.
type Hash struct{ t Trace }

// NewHash returns an empty hash.
func NewHash() *Hash { return &Hash{t: Trace{hash: fnvOffset}} }

// Add mixes one simulation's trace hash into h.
func (h *Hash) Add(hash string) { h.t.mix(hash) }

// String returns the hash as 16 hexadecimal digits.
func (h *Hash) String() string { return h.t.Hash() }
