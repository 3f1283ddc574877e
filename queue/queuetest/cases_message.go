package queuetest

import (
	"bytes"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// sendDelivers tests that a sent message arrives unchanged, as attempt 1, with a receipt and a send
// time.
func sendDelivers(r *run) {
	want := message("m1", "g")
	r.send(want)
	got := r.next("m1")
	r.same(got, want)
	r.wantAttempt("a message's first delivery", got, 1)
	if got.Receipt == "" {
		r.Error("Delivery.Receipt is empty, want a receipt for Ack and Nack")
	}
	if got.SentAt.IsZero() {
		r.Error("SentAt: got none, want the time of the Send")
	}
}

// same asserts that d carries the message want.
func (r *run) same(d queue.Delivery, want queue.Message) {
	r.Helper()
	if d.ID != want.ID || d.Group != want.Group || d.Type != want.Type {
		r.Errorf("delivered message: got id %q, group %q, type %q, want %q, %q, %q", d.ID, d.Group, d.Type, want.ID, want.Group, want.Type)
	}
	if d.Source != want.Source || !maps.Equal(d.Headers, want.Headers) {
		r.Errorf("message %q: got source %q and headers %q, want %q and %q", want.ID, d.Source, d.Headers, want.Source, want.Headers)
	}
	if !bytes.Equal(d.Body, want.Body) {
		r.Errorf("body of %q: got %d bytes %.40q, want %d bytes %.40q", want.ID, len(d.Body), d.Body, len(want.Body), want.Body)
	}
}

func ackRemovesMessage(r *run) {
	r.ack(r.deliver("m1", "g"))
	r.quietUntil(r.elapsed() + r.tr.short*3/2)
}

func receiveEmptyIsNotError(r *run) {
	r.quiet()
	r.ack(r.deliver("m1", "g"))
	r.quiet()
}

// receiveRespectsLimit tests that Receive returns at most limit deliveries, none for a limit of 0,
// and loses none of the other messages.
func receiveRespectsLimit(r *run) {
	const n = 30
	r.send(batchOf("m", n, n)...)
	got := 0
	for range 10 {
		ds := r.receive(3)
		if len(ds) > 3 {
			r.Fatalf("Receive with limit 3: got %d deliveries, want at most 3", len(ds))
		}
		r.ack(ds...)
		got += len(ds)
	}
	if ds := r.receive(0); len(ds) != 0 {
		r.Errorf("Receive with limit 0: got %d deliveries, want none", len(ds))
	}
	r.drain(n - got)
}

// contextCancelLosesNothing tests that a message arrives exactly once despite a Send and a Receive
// with a canceled context. That Receive may or may not return the message.
func contextCancelLosesNothing(r *run) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	m := message("m1", "g")
	_ = r.q.Send(ended, m) // any outcome is allowed
	r.send(m)
	ds, _ := r.q.Receive(ended, r.subscription, 10, poll)
	r.ack(ds...)
	r.drain(1 - len(ds))
}

// sendPreservesBody tests that empty, binary and large bodies arrive byte for byte, even if the
// sender overwrites its buffer after Send.
func sendPreservesBody(r *run) {
	every := make([]byte, 256)
	for i := range every {
		every[i] = byte(i)
	}
	large := make([]byte, 64<<10)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(large)
	bodies := map[string][]byte{
		"nil":     nil,
		"empty":   {},
		"every":   every,
		"lines":   []byte("\r\n a: b\r\n\r\n"),
		"blanks":  []byte("  {\"a\": 1}\t\n"),
		"not-utf": {0xff, 0xfe, 0xc3, 0x28},
		"zero":    {0},
		"large":   large,
	}
	for _, id := range slices.Sorted(maps.Keys(bodies)) {
		lent := bytes.Clone(bodies[id])
		r.send(queue.Message{ID: id, Group: "g", Type: "t", Body: lent})
		for i := range lent {
			lent[i] = 'x' // the caller may reuse its buffer
		}
	}
	for _, d := range r.drain(len(bodies)) {
		r.same(d, queue.Message{ID: d.ID, Group: "g", Type: "t", Body: bodies[d.ID]})
	}
}

// oddNames returns distinct strings that a lossy encoding would merge, truncate or reject.
func oddNames() []string {
	return []string{
		"a.b", "a_b", "a b", "a+b", "a%20b", "a%2eb", "A.B", ".", "..", "*", ">", "a.*", "a.>", " a", "a ", "a", "-", "~", "%", "%%",
		"$JS.API.>", "a\nb", "a\r\nb", "a\tb", "a\x00b", "\x00", "\xff", "\xff\xfe", "\ufffd", "händler", "ha\u0308ndler", "商人", "a:b", "a/b", `a"b`, `a\b`,
		"a,b", "a=b", "a#b", strings.Repeat("x", 1000), strings.Repeat("x", 999) + "y", strings.Repeat("é.", 300),
	}
}

// sendPreservesUnusualNames tests that IDs, groups and types with special characters or of great
// length arrive unchanged, and that deduplication does not confuse similar ones.
func sendPreservesUnusualNames(r *run) {
	names := oddNames()
	rounds := 1
	if r.f.DedupWindow > 0 {
		rounds = 2 // the second round sends duplicates
	}
	for range rounds {
		for _, n := range names {
			r.send(queue.Message{ID: n, Group: n, Type: n, Body: []byte(n)})
		}
	}
	seen := map[string]bool{}
	for _, d := range r.drain(len(names)) {
		r.same(d, queue.Message{ID: d.ID, Group: d.ID, Type: d.ID, Body: []byte(d.ID)})
		seen[d.ID] = true
	}
	for _, n := range names {
		if !seen[n] {
			r.Errorf("the message with ID %.40q was sent but never delivered", n)
		}
	}
}

// rejectsPermanently asserts that sending m fails with CodePermanent.
func (r *run) rejectsPermanently(m queue.Message) {
	r.Helper()
	err := r.q.Send(context.Background(), m)
	if outcome, code := retrytype.OutcomeOf(err), retrytype.CodeOf(err); outcome != retrytype.NotDone || code != retrytype.CodePermanent {
		r.Fatalf("Send(id %q, group %q, %d bytes): got error %v (%v, %q), want NotDone with CodePermanent",
			m.ID, m.Group, len(m.Body), err, outcome, code)
	}
}

// sendRequiresIDAndGroup tests that a message without an ID or group is rejected and not delivered,
// and that the corrected message is then accepted.
func sendRequiresIDAndGroup(r *run) {
	r.rejectsPermanently(message("", "g"))
	r.rejectsPermanently(message("m1", ""))
	r.quiet()
	r.send(message("m1", "g"))
	r.drain(1)
}

// sendRejectsOversized tests that a body of the declared maximum size is delivered, and a larger
// one is rejected permanently. The rejection must not count for deduplication: a retry is rejected
// again, and a smaller body with the same ID is delivered.
func sendRejectsOversized(r *run) {
	r.needs(r.f.MaxMessageBytes > 0, "MaxMessageBytes")
	largest := message("m0", "g")
	largest.Body = bytes.Repeat([]byte("x"), r.f.MaxMessageBytes)
	r.send(largest)
	d := r.next("m0")
	r.same(d, largest)
	r.ack(d)
	m := message("m1", "g")
	small := m.Body
	m.Body = make([]byte, r.f.MaxMessageBytes+r.tr.SizeSlack+1)
	r.rejectsPermanently(m)
	r.rejectsPermanently(m)
	r.quiet()
	m.Body = small
	r.send(m)
	r.same(r.next("m1"), m)
}
