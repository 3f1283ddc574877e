package app_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func TestSecrets_StayOutOfLogsMetricsAndEvidence(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, withLister, withoutOrderGuard, func(w *world) {
		w.deps.Logger = slog.New(slog.NewTextHandler(w.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	const keyK5, keyVoid = "5192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e11", "key-of-a-void"
	want(t, w.send(request{key: keyK5}), http.StatusCreated, "")
	w.clock.Advance(time.Second)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	hooks := w.webhooks()
	wantWebhook(t, w.post(edited(t, hooks[len(hooks)-1], `"amount":3000`, `"amount":2900`)), "conflict")
	w.resolve(1)
	w.fault(pspemulator.Fault{Do: pspemulator.Error500})
	want(t, w.send(request{key: keyK2}), http.StatusAccepted, "")
	w.resolveFor(12 * time.Hour) // to the alert
	w.clock.Advance(searchWait)
	wantAction(t, w.resolveManually(string(idOf("u1", keyK2)), "FAILED", "", "gone"), admin.Done)
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseRequest, Always: true})
	want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
	w.resolveFor(12 * time.Hour)
	want(t, w.resolveKey(keyVoid), http.StatusOK, "")
	want(t, w.send(request{key: keyVoid}), http.StatusConflict, retrytype.CodeVoid)
	want(t, w.send(request{key: keyK1, amount: 100}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
	w.reconcile(true)
	w.deliver()

	secrets := []string{keyK1, keyK2, keyK5, keyRa, keyVoid, "t-u1", "op-alice"}
	check := func(what, text string) {
		t.Helper()
		for _, secret := range secrets {
			if strings.Contains(text, secret) {
				t.Errorf("%s holds %s: %.300s", what, secret, text)
			}
		}
	}

	check("the log", w.log.text.String())
	check("a metric", fmt.Sprint(w.seen.n))
	kept := 0
	refund := retrytype.ID(w.shownRefunds().Refunds[0].ID)
	for _, id := range []retrytype.ID{idOf("u1", keyK1), idOf("u1", keyK2), idOf("u1", keyK5), refund} {
		evidence := w.evidence(id)
		kept += len(evidence)
		check("evidence", fmt.Sprintf("%+v", evidence))
	}
	if kept < 6 || w.log.lines("level=ERROR") < 4 {
		t.Errorf("got %d evidence and %d alerts, want every kind of them", kept, w.log.lines("level=ERROR"))
	}

	w.wantState(keyK2, retrytype.StateFailed)
}
