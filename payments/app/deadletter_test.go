package app_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (w *world) deadLetters() []admin.DeadLetter {
	w.t.Helper()
	return listed[admin.DeadLetter](w, "dead-letters")
}

func TestDeadLetter_OutboxListAndRedrive(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, withOperators, func(w *world) {
		q = &flakyQueue{Queue: w.queue, failSend: retrytype.Reject(retrytype.CodePermanent, "too large", nil)}
		w.deps.Queue = q
	})
	if got := w.deadLetters(); len(got) != 0 {
		t.Errorf("before: got %+v, want nothing", got)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	id := idOf("u1", keyK1).Sub("SUCCEEDED")
	got := w.deadLetters()
	if len(got) != 1 || got[0].ID != "/"+id || got[0].Group != "m1" || got[0].Type != payments.EventSucceeded ||
		got[0].Body == "" || got[0].Attempts != 1 ||
		!strings.Contains(got[0].Reason, "too large") ||
		!got[0].At.Equal(w.clock.Now()) {
		t.Errorf("got %+v, want the event and its reason", got)
	}
	if n := w.log.lines("dead-letter"); n != 1 {
		t.Errorf("got %d lines in the log, want 1", n)
	}

	q.failSend = nil
	wantAction(t, w.act(admin.Redrive, got[0].ID), admin.Done)
	wantAction(t, w.act(admin.Redrive, got[0].ID), admin.Failed)
	w.deliver()
	w.wantBalance(15_000)
	if got := w.deadLetters(); len(got) != 0 {
		t.Errorf("after: got %+v, want nothing", got)
	}

	if log := listed[admin.Action](w, "actions"); len(log) != 2 || log[0].Actor != "operator alice" {
		t.Errorf("got %+v, want both actions with their operator", log)
	}
}

func TestDeadLetter_PoisonMessageDoesNotBlockMerchant(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	junk := queue.Message{
		ID:    idOne.Name("pay_x:SUCCEEDED"),
		Group: "m1",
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
	got := w.deadLetters()
	if len(got) != 1 || got[0].Subscription != "merchant-credit" || !strings.HasSuffix(got[0].ID, "pay_x:SUCCEEDED") ||
		got[0].Attempts != 1 ||
		!strings.Contains(got[0].Reason, "JSON") {
		t.Errorf("got %+v, want the message and its reason", got)
	}
	if a := w.audit(); a.InboxDeadLetters != 1 || a.ByState[retrytype.StateSucceeded] != 21 || a.Credits != 21 {
		t.Errorf("got %+v, want one dead-lettered and every payment credited", a)
	}

	w.wantMetric("retryproof_inbox_messages_total result=dead_lettered", 1)
	wantAction(t, w.act(admin.Redrive, got[0].ID), admin.Failed)
	if len(w.deadLetters()) != 1 {
		t.Error("the malformed message is no longer a dead letter")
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
	faulty, err := retryproof.New(w.store, extend.Config(w.system.Client()))
	if err != nil {
		t.Fatal(err)
	}
	err = faulty.Subscribe("merchant-credit", func(context.Context, store.DB, retryproof.Message) error {
		return retrytype.Reject(retrytype.CodePermanent, "bug", nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, task := range extend.Tasks(faulty) {
		_, _ = task.RunOnce(t.Context())
	}

	w.wantBalance(12_000)

	id := w.deadLetters()[0].ID
	wantAction(t, w.act(admin.Redrive, id), admin.Done)
	w.wantBalance(15_000)
	wantAction(t, w.act(admin.Redrive, id), admin.Failed)
	w.notify(1)
	if got := len(w.phones.Screen("u1")); got != 1 {
		t.Errorf("got %d notifications, want 1", got)
	}
}

// The library reports a recreated topic, and work that no process runs, as conflicts with such IDs.
func TestAudit_StrandedWorkIsNoDeadLetter(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	record := func(id retrytype.ID) {
		if _, err := admin.New(w.system.Client()).RecordConflict(t.Context(), id, "test", "lost"); err != nil {
			t.Fatal(err)
		}
	}

	record("topic of merchant-credit")
	record("subscription mail")
	record("operation payout")
	if got := w.audit().InboxDeadLetters; got != 0 {
		t.Errorf("got %d dead letters, want none", got)
	}

	record("pay_unknown")
	if got := w.audit().InboxDeadLetters; got != 1 {
		t.Errorf("got %d, want 1 for the payment that the database lacks", got)
	}
}
