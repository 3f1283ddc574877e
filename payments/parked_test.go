package payments_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/queue"
)

// parkedList is what an operator sees of what was parked.
type parkedList struct {
	Parked []struct {
		Hop, ID, Group, Type, Reason string
		Bytes, Attempts              int
		DeadLetteredAt               time.Time `json:"dead_lettered_at"`
	}
	Limit int
}

func (w *world) parkedList() parkedList {
	w.t.Helper()
	got := w.asOperator(ask{method: http.MethodGet, path: "/operator/dead-letters"})
	want(w.t, got, http.StatusOK, "")
	var out parkedList
	if err := json.Unmarshal([]byte(got.body), &out); err != nil {
		w.t.Fatal(err)
	}
	return out
}

func (w *world) redrive(hop, id string) answer {
	w.t.Helper()
	return w.asOperator(ask{path: "/operator/dead-letters/" + hop + "/" + id + "/redrive"})
}

// case 32
func TestAnOperatorSeesAnEventThatWasSetAsideAndPutsItBack(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, withOperators, func(w *world) {
		q = &flakyQueue{Queue: w.queue, failSend: retryproof.Reject(retryproof.CodePermanent, "too large", nil)}
		w.deps.Queue = q
	})
	if got := w.parkedList(); len(got.Parked) != 0 {
		t.Errorf("before: got %+v, want nothing", got)
	}
	want(t, w.send(ask{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	id := idOf("u1", keyK1).Sub("SUCCEEDED")
	got := w.parkedList().Parked
	if len(got) != 1 || got[0].Hop != "outbox" || got[0].ID != id || got[0].Group != "m1" || got[0].Type != payments.EventSucceeded ||
		got[0].Bytes == 0 || got[0].Attempts != 1 || !strings.Contains(got[0].Reason, "too large") || !got[0].DeadLetteredAt.Equal(w.clock.Now()) {
		t.Errorf("got %+v, want the event and why", got)
	}
	if n := w.log.lines("a message was parked"); n != 1 {
		t.Errorf("got %d lines in the log, want 1", n)
	}
	q.failSend = nil
	want(t, w.redrive("outbox", id), http.StatusOK, "")
	want(t, w.redrive("outbox", id), http.StatusNotFound, retryproof.CodeNotFound)
	w.deliver()
	w.wantBalance(15_000)
	if got := w.parkedList(); len(got.Parked) != 0 {
		t.Errorf("after: got %+v, want nothing", got)
	}
	w.wantMetric("retryproof_redrives_total hop=outbox", 1)
	if n := w.log.lines("by=alice"); n != 1 {
		t.Errorf("got %d lines that name the operator, want 1", n)
	}
}

// case 67: a message that no version of the worker understands must not hold back its merchant
// forever, and must not be lost either.
func TestAMessageThatCannotBeAppliedIsSetAsideAndItsMerchantGoesOn(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	junk := queue.Message{ID: idOne.Name("pay_x:SUCCEEDED"), Group: idOne.Name("m1"), Type: payments.EventSucceeded, Body: []byte(`{"amount":`)}
	if err := w.queue.Send(t.Context(), junk); err != nil {
		t.Fatal(err)
	}
	deliver := func() { // as worker.Run does: an error of one message stops nobody
		for range 50 {
			_, _ = w.system.RelayOnce(t.Context(), 0)
			if n, _ := w.system.WorkOnce(t.Context()); n == 0 {
				return
			}
		}
	}
	for minute := range 20 { // another merchant's payments show that the system works
		key := strings.Repeat("k", 20+minute)
		body := strings.NewReplacer(`"m1"`, `"m2"`, `"42"`, fmt.Sprintf(`"%d"`, minute)).Replace(order(100))
		want(t, w.send(ask{key: key, body: body}), http.StatusCreated, "")
		if minute == 3 {
			want(t, w.send(ask{key: keyK1}), http.StatusCreated, "")
		}
		for range 60 {
			w.clock.Advance(time.Second)
			deliver()
		}
		if minute == 3 {
			w.wantBalance(15_000) // it does not wait for the junk before it
		}
	}
	w.wantBalance(15_000)
	got := w.parkedList().Parked
	if len(got) != 1 || got[0].Hop != "inbox" || got[0].ID != "pay_x:SUCCEEDED" || got[0].Group != "m1" || got[0].Attempts != 1 || !strings.Contains(got[0].Reason, "not its JSON") {
		t.Errorf("got %+v, want the message and why", got)
	}
	if a := w.audit(); a.InboxDeadLetters != 1 || a.ByState[effect.Succeeded] != 21 || a.Credits != 21 {
		t.Errorf("got %+v, want one parked and every payment credited", a)
	}
	w.wantMetric("retryproof_inbox_messages_total result=parked", 1)
	again := w.redrive("inbox", "pay_x:SUCCEEDED")
	if again.status < 400 || len(w.parkedList().Parked) != 1 {
		t.Errorf("a redrive of what is still broken: got %d %s, want a refusal that loses nothing", again.status, again.body)
	}
}

func TestAPutBackMessageIsAppliedOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.send(ask{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	d, err := w.queue.Receive(t.Context(), 1)
	if err != nil || len(d) != 1 {
		t.Fatalf("got %v, %v", d, err)
	}
	_, d[0].ID, _ = retryproof.CutInstallation(d[0].ID)
	_, err = w.deps.Store.ParkedMessages.Park(t.Context(), inbox.Parked{Consumer: "merchant-credit", Message: d[0].Message, SentAt: d[0].SentAt,
		Attempts: 20, Reason: "a fault of an old version", DeadLetteredAt: w.clock.Now()})
	if err != nil {
		t.Fatal(err)
	}
	w.wantBalance(12_000)
	want(t, w.redrive("inbox", d[0].ID), http.StatusOK, "")
	w.wantBalance(15_000)
	want(t, w.redrive("inbox", d[0].ID), http.StatusNotFound, retryproof.CodeNotFound)
	if got := len(w.phones.Screen("u1")); got != 1 {
		t.Errorf("got %d notifications, want 1", got)
	}
}

func TestOnlyAnOperatorMayLookAtWhatWasSetAside(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.get("/operator/dead-letters"), http.StatusUnauthorized, retryproof.CodeUnauthorized)
	want(t, w.send(ask{path: "/operator/dead-letters/inbox/ev_7/redrive"}), http.StatusUnauthorized, retryproof.CodeUnauthorized)
	want(t, w.redrive("inbox", "ev_7"), http.StatusNotFound, retryproof.CodeNotFound)
	want(t, w.redrive("moon", "ev_7"), http.StatusNotFound, retryproof.CodeNotFound)
}
