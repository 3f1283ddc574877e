package payments_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// deadLetterList is the response of GET /operator/dead-letters.
type deadLetterList struct {
	DeadLetters []struct {
		Hop, ID, Group, Type, Reason string
		Bytes, Attempts              int
		DeadLetteredAt               time.Time `json:"dead_lettered_at"`
	} `json:"dead_letters"`
	Limit int
}

func (w *world) deadLetterList() deadLetterList {
	w.t.Helper()
	got := w.asOperator(request{method: http.MethodGet, path: "/operator/dead-letters"})
	want(w.t, got, http.StatusOK, "")
	var out deadLetterList
	if err := json.Unmarshal([]byte(got.body), &out); err != nil {
		w.t.Fatal(err)
	}
	return out
}

func (w *world) redrive(hop, id string) response {
	w.t.Helper()
	return w.asOperator(request{path: "/operator/dead-letters/" + hop + "/" + id + "/redrive"})
}

func TestDeadLetter_OutboxListAndRedrive(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, withOperators, func(w *world) {
		q = &flakyQueue{Queue: w.queue, failSend: retryproof.Reject(retryproof.CodePermanent, "too large", nil)}
		w.deps.Queue = q
	})
	if got := w.deadLetterList(); len(got.DeadLetters) != 0 {
		t.Errorf("before: got %+v, want nothing", got)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	id := idOf("u1", keyK1).Sub("SUCCEEDED")
	got := w.deadLetterList().DeadLetters
	if len(got) != 1 || got[0].Hop != "outbox" || got[0].ID != id || got[0].Group != "m1" || got[0].Type != payments.EventSucceeded ||
		got[0].Bytes == 0 || got[0].Attempts != 1 ||
		!strings.Contains(got[0].Reason, "too large") ||
		!got[0].DeadLetteredAt.Equal(w.clock.Now()) {
		t.Errorf("got %+v, want the event and its reason", got)
	}
	if n := w.log.lines("dead-letter"); n != 1 {
		t.Errorf("got %d lines in the log, want 1", n)
	}

	q.failSend = nil
	want(t, w.redrive("outbox", id), http.StatusOK, "")
	want(t, w.redrive("outbox", id), http.StatusNotFound, retryproof.CodeNotFound)
	w.deliver()
	w.wantBalance(15_000)
	if got := w.deadLetterList(); len(got.DeadLetters) != 0 {
		t.Errorf("after: got %+v, want nothing", got)
	}

	w.wantMetric("retryproof_redrives_total hop=outbox", 1)
	if n := w.log.lines("by=alice"); n != 1 {
		t.Errorf("got %d lines that name the operator, want 1", n)
	}
}

func TestDeadLetter_PoisonMessageDoesNotBlockMerchant(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	junk := queue.Message{
		ID:    idOne.Name("pay_x:SUCCEEDED"),
		Group: idOne.Name("m1"),
		Type:  payments.EventSucceeded,
		Body:  []byte(`{"amount":`),
	}
	if err := w.queue.Send(t.Context(), junk); err != nil {
		t.Fatal(err)
	}

	deliver := func() { // like Run, continue after an error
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
		want(t, w.send(request{key: key, body: body}), http.StatusCreated, "")
		if minute == 3 {
			want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
		}
		for range 60 {
			w.clock.Advance(time.Second)
			deliver()
		}
		if minute == 3 {
			w.wantBalance(15_000) // not blocked by the poison message
		}
	}

	w.wantBalance(15_000)
	got := w.deadLetterList().DeadLetters
	if len(got) != 1 || got[0].Hop != "inbox" || got[0].ID != "pay_x:SUCCEEDED" || got[0].Group != "m1" ||
		got[0].Attempts != 1 ||
		!strings.Contains(got[0].Reason, "JSON") {
		t.Errorf("got %+v, want the message and its reason", got)
	}
	if a := w.audit(); a.InboxDeadLetters != 1 || a.ByState[retryproof.StateSucceeded] != 21 || a.Credits != 21 {
		t.Errorf("got %+v, want one dead-lettered and every payment credited", a)
	}

	w.wantMetric("retryproof_inbox_messages_total result=dead_lettered", 1)
	again := w.redrive("inbox", "pay_x:SUCCEEDED")
	if again.status < 400 || len(w.deadLetterList().DeadLetters) != 1 {
		t.Errorf("redrive of a malformed message: got %d %s, want an error and the dead letter kept",
			again.status, again.body)
	}
}

func TestDeadLetter_RedriveAppliesOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}

	// A faulty release rejects the message permanently.
	faulty, err := retryproof.New(w.store, w.system.Client().Config())
	if err != nil {
		t.Fatal(err)
	}
	err = faulty.Subscribe("merchant-credit", func(context.Context, store.DB, retryproof.Message) error {
		return retryproof.Reject(retryproof.CodePermanent, "bug", nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, task := range faulty.Tasks() {
		_, _ = task.RunOnce(t.Context())
	}

	w.wantBalance(12_000)

	id := idOf("u1", keyK1).Sub("SUCCEEDED")
	want(t, w.redrive("inbox", id), http.StatusOK, "")
	w.wantBalance(15_000)
	want(t, w.redrive("inbox", id), http.StatusNotFound, retryproof.CodeNotFound)
	if got := len(w.phones.Screen("u1")); got != 1 {
		t.Errorf("got %d notifications, want 1", got)
	}
}

func TestDeadLetter_RequiresOperatorAndKnownID(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.get("/operator/dead-letters"), http.StatusUnauthorized, retryproof.CodeUnauthorized)
	want(t, w.send(request{path: "/operator/dead-letters/inbox/ev_7/redrive"}), http.StatusUnauthorized,
		retryproof.CodeUnauthorized)
	want(t, w.redrive("inbox", "ev_7"), http.StatusNotFound, retryproof.CodeNotFound)
	want(t, w.redrive("moon", "ev_7"), http.StatusNotFound, retryproof.CodeNotFound)
}
