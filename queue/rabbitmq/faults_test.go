package rabbitmq_test

import (
	"context"
	"io"
	"net"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/rabbitmq"
)

func send(t testing.TB, q queue.Queue, ids ...string) {
	t.Helper()
	for _, id := range ids {
		if err := q.Send(t.Context(), queue.Message{ID: id, Group: "g", Type: "t", Body: []byte(id)}); err != nil {
			t.Fatalf("Send(%q): got %v, want nil", id, err)
		}
	}
}

// next waits for one message.
func next(t testing.TB, q queue.Queue) queue.Delivery {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		if ds, _ := q.Receive(ctx, 1); len(ds) > 0 { // an error is a connection that is not back yet
			return ds[0]
		}
	}
	t.Fatal("got no message, want one")
	return queue.Delivery{}
}

func ack(t testing.TB, q queue.Queue, d queue.Delivery) {
	t.Helper()
	if deleted, err := q.Ack(t.Context(), d); !deleted || err != nil {
		t.Fatalf("Ack(%q): got %v, %v, want true", d.ID, deleted, err)
	}
}

func wantError(t testing.TB, err error, outcome retryproof.Outcome, code retryproof.Code, words string) {
	t.Helper()
	if retryproof.OutcomeOf(err) != outcome || retryproof.CodeOf(err) != code || !strings.Contains(err.Error(), words) {
		t.Errorf("got %v (%v, %q), want %v, %q and %q", err, retryproof.OutcomeOf(err), retryproof.CodeOf(err), outcome, code, words)
	}
}

// wire lies between a queue and its server, and a test can cut it.
type wire struct {
	mu    sync.Mutex
	conns []net.Conn
	state state
	// lost ends when something that the server said did not arrive.
	lost context.Context
	lose context.CancelFunc
}

type state int

const (
	whole state = iota
	deaf        // what the server says does not arrive
	away        // nobody can connect
)

func newWire(t testing.TB, to string) (string, *wire) {
	t.Helper()
	target, err := url.Parse(to)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &wire{}
	w.lost, w.lose = context.WithCancel(t.Context())
	t.Cleanup(func() { _ = l.Close(); w.cut(whole) })
	server := target.Host
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			w.join(client, server)
		}
	}()
	target.Host = l.Addr().String()
	return target.String(), w
}

func (w *wire) join(client net.Conn, server string) {
	behind, err := net.Dial("tcp", server)
	if err != nil || w.is(away) {
		_ = client.Close()
		return
	}
	w.mu.Lock()
	w.conns = append(w.conns, client, behind)
	w.mu.Unlock()
	go func() { _, _ = io.Copy(behind, client); _ = behind.Close() }()
	go func() { _, _ = io.Copy(responses{w, client}, behind); _ = client.Close() }()
}

// responses are what the server says.
type responses struct {
	w  *wire
	to io.Writer
}

func (a responses) Write(b []byte) (int, error) {
	if a.w.is(deaf) {
		if b[0] != 8 { // the frame of a heartbeat
			a.w.lose()
		}
		return len(b), nil
	}
	return a.to.Write(b)
}

func (w *wire) is(s state) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state == s
}

func (w *wire) set(s state) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.state = s
}

// cut ends all connections; those that follow find the given state.
func (w *wire) cut(s state) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		_ = c.Close()
	}
	w.conns, w.state = nil, s
}

func TestAConnectionThatIsLostBeforeTheConfirmationIsUnknown(t *testing.T) {
	t.Parallel()
	direct, c := fresh(t)
	url, w := newWire(t, direct)
	q := dial(t, url, c)
	m := queue.Message{ID: "m1", Group: "g"}
	w.set(deaf)
	context.AfterFunc(w.lost, func() { w.cut(whole) })
	wantError(t, q.Send(t.Context(), m), retryproof.Unknown, retryproof.CodeUnknown, "before the RabbitMQ server confirmed")
	send(t, q, "m1") // on a new connection
	for range 2 {    // the server had the first: there is no dedup window
		d := next(t, q)
		if d.ID != "m1" {
			t.Errorf("got %q, want m1", d.ID)
		}
		ack(t, q, d)
	}
}

func TestAServerThatDoesNotConfirmInTimeIsUnknownAndItsLateAnswerIsNobodys(t *testing.T) {
	t.Parallel()
	direct, c := fresh(t)
	url, w := newWire(t, direct)
	q := dial(t, url, c)
	w.set(deaf)
	wantError(t, q.Send(w.lost, queue.Message{ID: "m1", Group: "g"}), retryproof.Unknown, retryproof.CodeUnknown, "in time")
	w.cut(whole)
	send(t, q, "m2")
	ack(t, q, next(t, q))
	ack(t, q, next(t, q))
}

func TestWithoutAServerNothingIsDoneAndTheNextCallConnectsAgain(t *testing.T) {
	t.Parallel()
	direct, c := fresh(t)
	url, w := newWire(t, direct)
	q := dial(t, url, c)
	w.cut(away)
	var err error
	for range 3 { // the first may be one whose connection breaks while it writes
		err = q.Send(t.Context(), queue.Message{ID: "m1", Group: "g"})
	}
	wantError(t, err, retryproof.NotDone, retryproof.CodeUnavailable, "no connection")
	if ds, err := q.Receive(t.Context(), 1); len(ds) > 0 || err == nil {
		t.Errorf("Receive: got %v, %v, want an error", ds, err)
	}
	w.set(whole)
	send(t, q, "m2")
	next(t, q)
}

func TestASilentServerHoldsNobodyBeyondTheirContext(t *testing.T) {
	t.Parallel()
	direct, c := fresh(t)
	url, w := newWire(t, direct)
	q := dial(t, url, c)
	w.cut(deaf)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if ds, err := q.Receive(ctx, 1); len(ds) > 0 || err != nil {
		t.Errorf("Receive: got %v, %v, want nothing and no error", ds, err)
	}
	ctx, cancel = context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_ = q.Send(ctx, queue.Message{ID: "m1", Group: "g"}) // may still find the old connection
	ctx, cancel = context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	wantError(t, q.Send(ctx, queue.Message{ID: "m1", Group: "g"}), retryproof.NotDone, retryproof.CodeUnavailable, "did not answer in time")
	w.cut(whole)
	send(t, q, "m2")
	next(t, q)
}

func TestADeliveryEndsWithItsConnectionAndComesAgain(t *testing.T) {
	t.Parallel()
	direct, c := fresh(t)
	url, w := newWire(t, direct)
	q := dial(t, url, c)
	send(t, q, "held", "delayed")
	held, delayed := next(t, q), next(t, q)
	if err := q.Nack(t.Context(), delayed, time.Hour); err != nil {
		t.Fatal(err)
	}
	w.cut(whole)
	again := map[string]queue.Delivery{}
	for range 2 {
		d := next(t, q)
		again[d.ID] = d
	}
	if again["held"].Attempt != 2 || again["delayed"].Attempt != 2 {
		t.Errorf("got %+v, want both again, as second attempts", again)
	}
	if deleted, err := q.Ack(t.Context(), held); deleted || err != nil {
		t.Errorf("Ack of the old delivery: got %v, %v, want false", deleted, err)
	}
	for _, d := range again { // order: each is deleted
		ack(t, q, d)
	}
}

func TestMessagesThatFailedHoldBackNoOthers(t *testing.T) {
	t.Parallel()
	url, c := fresh(t)
	c.Prefetch = 2
	q := dial(t, url, c)
	for range 8 * c.Prefetch {
		send(t, q, "poison")
		if err := q.Nack(t.Context(), next(t, q), time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	send(t, q, "good")
	if d := next(t, q); d.ID != "good" {
		t.Errorf("got %q, want good", d.ID)
	}
}

func TestADeletedQueueIsMadeAgain(t *testing.T) {
	t.Parallel()
	url, c := fresh(t)
	q := dial(t, url, c)
	send(t, q, "lost")
	lost := next(t, q)
	deleteQueue(t, url, c.Queue)
	wantError(t, q.Send(t.Context(), queue.Message{ID: "m1", Group: "g"}), retryproof.NotDone, retryproof.CodeUnavailable, "returned")
	send(t, q, "m1")
	_, _ = q.Ack(t.Context(), lost) // whoever has it ends it, and cannot know
	if d := next(t, q); d.ID != "m1" {
		t.Errorf("got %q, want m1", d.ID)
	}
}

func TestAForeignMessageIsHandedOutUnderOneNameAndCanBeDeleted(t *testing.T) {
	t.Parallel()
	url, c := fresh(t)
	q := dial(t, url, c)
	ch := channel(t, url)
	for _, headers := range []amqp.Table{nil, {"retryproof-id": int32(7), "retryproof-group": true, "retryproof-type": "t"}, {"retryproof-id": "m1"}, {"retryproof-id": "", "retryproof-group": "g", "retryproof-type": "t"}} {
		if err := ch.PublishWithContext(t.Context(), "", c.Queue, true, false, amqp.Publishing{Headers: headers, Body: []byte("\xff not ours")}); err != nil {
			t.Fatal(err)
		}
		first := next(t, q)
		if !strings.HasPrefix(first.ID, "foreign:"+c.Queue+":") || first.Group == "" || string(first.Body) != "\xff not ours" {
			t.Errorf("headers %v: got %+v, want it as foreign, whole", headers, first)
		}
		if err := q.Nack(t.Context(), first, 0); err != nil {
			t.Fatal(err)
		}
		second := next(t, q)
		if second.ID != first.ID || second.Attempt != 2 {
			t.Errorf("again: got %q, attempt %d, want %q, attempt 2", second.ID, second.Attempt, first.ID)
		}
		ack(t, q, second)
	}
}

func TestNamesThatNoFrameHoldsAreRefusedForGood(t *testing.T) {
	t.Parallel()
	url, c := fresh(t)
	q := dial(t, url, c)
	long := strings.Repeat("x", 64<<10)
	wantError(t, q.Send(t.Context(), queue.Message{ID: long, Group: "g"}), retryproof.NotDone, retryproof.CodePermanent, "names")
	m := queue.Message{ID: long[:len(long)-1], Group: "g"} // the longest
	if err := q.Send(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	if d := next(t, q); d.ID != m.ID {
		t.Errorf("got an id of %d bytes, want %d", len(d.ID), len(m.ID))
	}
}

func TestAServerThatCannotBeUsedIsNamedAndNoPasswordIs(t *testing.T) {
	t.Parallel()
	good, err := url.Parse(testservice.RabbitMQ(t))
	if err != nil {
		t.Fatal(err)
	}
	server := good.Host
	for name, c := range map[string]struct{ url, words string }{
		"wrong password": {"amqp://guest:hunter2@" + server + "/", "not allowed"},
		"no such user":   {"amqp://nobody:hunter2@" + server + "/", "not allowed"},
		"no such vhost":  {"amqp://guest:guest@" + server + "/hunter2-not", "vhost"},
		"no server":      {"amqp://guest:hunter2@127.0.0.1:1/", "refused"},
		"a broken url":   {"amqp://guest:hunter2%zz@" + server + "/", "invalid URL escape"},
		"another scheme": {"http://guest:hunter2@" + server + "/", "scheme"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q, err := rabbitmq.Dial(c.url, rabbitmq.Config{})
			if err == nil {
				q.Close()
				t.Fatal("got nil, want an error")
			}
			wantError(t, err, retryproof.NotDone, retryproof.CodeUnavailable, c.words)
			if name != "no such vhost" && strings.Contains(err.Error(), "hunter2") {
				t.Errorf("got %v, want no password in it", err)
			}
		})
	}
}

func TestAQueueWithOtherSettingsIsRefused(t *testing.T) {
	t.Parallel()
	url, c := fresh(t)
	if _, err := channel(t, url).QueueDeclare(c.Queue, true, false, false, false, nil); err != nil { // a classic one
		t.Fatal(err)
	}
	_, err := rabbitmq.Dial(url, c)
	wantError(t, err, retryproof.NotDone, retryproof.CodeUnavailable, "x-queue-type")
}

func TestValidateNamesAllProblems(t *testing.T) {
	t.Parallel()
	_, err := rabbitmq.Dial("", rabbitmq.Config{Queue: strings.Repeat("q", 256), Prefetch: -1, MaxWait: -1, MaxMessageBytes: -1})
	for _, want := range []string{"Queue", "Prefetch", "MaxWait", "MaxMessageBytes"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to name %s", err, want)
		}
	}
}
