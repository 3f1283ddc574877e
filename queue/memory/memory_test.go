package memory_test

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/queue/queuetest"
	"github.com/retryproof/retryproof/retrytype"
)

var start = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func open(t testing.TB, cfg memory.Config) (*memory.Queue, *clocktest.Clock) {
	t.Helper()
	clk := clocktest.New(start)
	q, err := memory.New(clk, cfg)
	if err != nil {
		t.Fatal(err)
	}
	return q, clk
}

func TestQueue_Conformance(t *testing.T) {
	t.Parallel()
	queuetest.Run(t, queuetest.Traits{}, func(t testing.TB, w queuetest.Windows) queuetest.Driver {
		q, clk := open(t, with(func(f *queue.Features) { f.DedupWindow, f.Visibility = w.DedupWindow, w.Visibility }))
		return queuetest.Driver{Queue: q, Advance: clk.Advance}
	})
}

// with returns the default configuration with modified features.
func with(change func(*queue.Features)) memory.Config {
	f := memory.SQSFIFO()
	change(&f)
	return memory.Config{Features: &f}
}

func send(t *testing.T, q *memory.Queue, id, group, body string) {
	t.Helper()
	if err := q.Send(t.Context(), queue.Message{ID: id, Group: group, Body: []byte(body)}); err != nil {
		t.Fatalf("Send(%q): got error %v, want nil", id, err)
	}
}

func receive(t *testing.T, q *memory.Queue, want ...string) []queue.Delivery {
	t.Helper()
	ds, err := q.Receive(t.Context(), "s", 10, 0)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, d := range ds {
		got = append(got, d.ID)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("delivered: got %q, want %q", got, want)
	}
	return ds
}

func TestDedupWindow_IsFixedAndOutlivesMessage(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		scope queue.DedupScope
		g2    []string
	}{
		{"scope of the queue", queue.DedupPerQueue, nil},
		{"scope of the group", queue.DedupPerGroup, []string{"X"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			q, clk := open(t, with(func(f *queue.Features) { f.DedupScope = tt.scope }))
			at := func(seconds float64) {
				clk.Advance(start.Add(time.Duration(seconds * float64(time.Second))).Sub(clk.Now()))
			}
			send(t, q, "X", "g1", "")
			at(1)
			if _, err := q.Ack(t.Context(), receive(t, q, "X")[0]); err != nil {
				t.Fatal(err)
			}
			for _, s := range []float64{200, 299.9} {
				at(s)
				send(t, q, "X", "g1", "")
				receive(t, q)
			}
			send(t, q, "X", "g2", "")
			receive(t, q, tt.g2...)
			at(300.1)
			send(t, q, "X", "g1", "")
			receive(t, q, "X")
			wantDropped := int64(3 - len(tt.g2))
			if got := q.Stats().Dropped; got != wantDropped {
				t.Errorf("Dropped: got %d, want %d", got, wantDropped)
			}
		})
	}
}

func TestTimeouts_ExpireExactly(t *testing.T) {
	t.Parallel()
	q, clk := open(t, memory.Config{})
	send(t, q, "X", "g", "")
	receive(t, q, "X")
	clk.Advance(30*time.Second - clock.Precision)
	receive(t, q)
	clk.Advance(clock.Precision)
	if _, err := q.Ack(t.Context(), receive(t, q, "X")[0]); err != nil {
		t.Fatal(err)
	}
	clk.Advance(270*time.Second - clock.Precision)
	send(t, q, "X", "g", "")
	receive(t, q)
	clk.Advance(clock.Precision)
	send(t, q, "X", "g", "")
	receive(t, q, "X")
}

func TestAck_ReceiptExpiresWithVisibility(t *testing.T) {
	t.Parallel()
	q, clk := open(t, memory.Config{})
	send(t, q, "X", "g", "")
	d := receive(t, q, "X")[0]
	clk.Advance(30 * time.Second)
	if deleted, err := q.Ack(t.Context(), d); deleted || err != nil {
		t.Fatalf("got %v, %v, want false", deleted, err)
	}
	receive(t, q, "X")
}

func TestContentBasedDedup_ComparesOnlyBodies(t *testing.T) {
	t.Parallel()
	q, _ := open(t, memory.Config{ContentBasedDedup: true})
	send(t, q, "a", "g1", `{"attempt":1}`)
	send(t, q, "b", "g2", `{"attempt":1}`) // another id, the same body
	send(t, q, "a", "g3", `{"attempt":2}`) // the same id looks new
	receive(t, q, "a", "a")
	if got, want := q.Stats().Dropped, int64(1); got != want {
		t.Errorf("Dropped: got %d, want %d", got, want)
	}
}

func TestSend_RejectionDoesNotRecordID(t *testing.T) {
	t.Parallel()
	q, _ := open(t, with(func(f *queue.Features) { f.MaxMessageBytes = 4 }))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	m := queue.Message{ID: "X", Group: "g", Body: []byte("1234")}
	err := q.Send(ended, m)
	if got, want := retrytype.OutcomeOf(err), retrytype.NotDone; got != want {
		t.Errorf("outcome of %v: got %v, want %v", err, got, want)
	}
	m.Body = []byte("12345")
	err = q.Send(t.Context(), m)
	if got, want := retrytype.CodeOf(err), retrytype.CodePermanent; got != want {
		t.Errorf("code of %v: got %q, want %q", err, got, want)
	}
	if got := q.Stats(); got != (memory.Stats{}) {
		t.Errorf("stats after rejections: got %+v, want none", got)
	}
	send(t, q, "X", "g", "1234")
	receive(t, q, "X")
}

// steppedClock is a clock that can be set backwards.
type steppedClock struct {
	clock.Clock
	now time.Time
}

func (c *steppedClock) Now() time.Time { return c.now }

func TestClock_SteppingBackKeepsExpiry(t *testing.T) {
	t.Parallel()
	clk := &steppedClock{clock.System(), start}
	q, err := memory.New(clk, memory.Config{})
	if err != nil {
		t.Fatal(err)
	}
	send(t, q, "X", "g", "")
	receive(t, q, "X")
	clk.now = start.Add(30 * time.Second)
	q.Stats() // expires the delivery
	clk.now = start.Add(10 * time.Second)
	receive(t, q, "X")
}

func TestReceive_CopiesBody(t *testing.T) {
	t.Parallel()
	q, _ := open(t, memory.Config{})
	send(t, q, "X", "g", "body")
	d := receive(t, q, "X")[0]
	copy(d.Body, "xxxx")
	if err := q.Nack(t.Context(), d, 0); err != nil {
		t.Fatal(err)
	}
	if got, want := receive(t, q, "X")[0].Body, []byte("body"); !bytes.Equal(got, want) {
		t.Errorf("body: got %q, want %q", got, want)
	}
}

func TestStats_CountsMessages(t *testing.T) {
	t.Parallel()
	q, clk := open(t, memory.Config{})
	for _, id := range []string{"a", "b", "c", "d", "a"} {
		send(t, q, id, "g-"+id, "")
	}
	ds := receive(t, q, "a", "b", "c", "d")
	if _, err := q.Ack(t.Context(), ds[0]); err != nil {
		t.Fatal(err)
	}
	if err := q.Nack(t.Context(), ds[1], time.Minute); err != nil {
		t.Fatal(err)
	}
	want := memory.Stats{Depth: 3, Sent: 4, Dropped: 1, Delivered: 4}
	if got := q.Stats(); got != want {
		t.Errorf("stats: got %+v, want %+v", got, want)
	}
	clk.Advance(5 * time.Minute)
	if got := q.Stats(); got != want {
		t.Errorf("stats after the windows: got %+v, want %+v", got, want)
	}
}

func TestNew_ReportsEveryInvalidField(t *testing.T) {
	t.Parallel()
	invalid := queue.Features{DedupWindow: -1, DedupScope: 7, Order: 7, MaxNackDelay: -1, MaxMessageBytes: -1}
	_, err := memory.New(clock.System(), memory.Config{Features: &invalid})
	if err == nil {
		t.Fatal("got nil, want six problems")
	}
	if got, want := bytes.Count([]byte(err.Error()), []byte("\n"))+1, 6; got != want {
		t.Errorf("problems: got %d in %q, want %d", got, err, want)
	}
	if _, err := memory.New(clock.System(), memory.Config{Features: &queue.Features{}}); err == nil {
		t.Error("New without Visibility: got nil, want an error")
	}
}

// BenchmarkSendReceiveAck measures the steady state, in which each iteration also expires one ID.
func BenchmarkSendReceiveAck(b *testing.B) {
	q, clk := open(b, memory.Config{})
	ctx := b.Context()
	body := make([]byte, 256)
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		clk.Advance(10 * time.Millisecond)
		m := queue.Message{ID: fmt.Sprintf("pay_%d:SUCCEEDED", i), Group: fmt.Sprintf("m%d", i%100), Body: body}
		if err := q.Send(ctx, m); err != nil {
			b.Fatal(err)
		}
		ds, err := q.Receive(ctx, "s", 1, 0)
		if err != nil || len(ds) != 1 {
			b.Fatalf("got %d deliveries, %v", len(ds), err)
		}
		if _, err := q.Ack(ctx, ds[0]); err != nil {
			b.Fatal(err)
		}
	}
}
