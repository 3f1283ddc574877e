package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
)

func TestAudit_ReportsOutstandingCreditsAndDebits(t *testing.T) {
	t.Parallel()
	for want, a := range map[string]repair.AuditReport{
		"1 credit outstanding (not in the ledger): its event is in the queue, or was lost\n": {ByState: map[retrytype.State]int64{retrytype.StateSucceeded: 1}},
		"2 debits outstanding (not in the ledger): their events are in the outbox, dead-lettered by the outbox relay, in the queue, or were lost\n": {
			RefundsByState:    map[retrytype.State]int64{retrytype.StateSucceeded: 2},
			OutboxWaiting:     1,
			OutboxDeadLetters: 1,
		},
	} {
		r := report(a)
		var got bytes.Buffer
		r.print(cli.Output{Stdout: &got})
		if !strings.HasSuffix(got.String(), want) || len(r.Disagreements) != 0 ||
			r.Outstanding.Credits+2*r.Outstanding.Debits == 0 {
			t.Errorf("got %s and %+v, want %q and no disagreement", got.String(), r.Outstanding, want)
		}
	}

	if r := report(repair.AuditReport{
		ByState:               map[retrytype.State]int64{retrytype.StateSucceeded: 3},
		Credits:               3,
		NotificationsSent:     1,
		NotificationsPending:  1,
		NotificationsRejected: 1,
	}); r.NotificationsRejected != 1 || len(r.Disagreements) != 0 {
		t.Errorf("one notification of each kind: got %+v", r)
	}

	if r := report(repair.AuditReport{Credits: 1, NotificationsSent: 1}); r.Outstanding.Credits != 0 ||
		len(r.Disagreements) == 0 {
		t.Errorf("a credit without a payment: got %+v", r)
	}
}

func TestAudit_PassesAfterEveryAdjustment(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	url := "sqlite:" + filepath.Join(data, "ledger.db")
	s := startServe(t, data)
	idOf := func(r reply) string {
		var created struct{ ID string }
		_ = json.Unmarshal([]byte(r.body), &created) // a later step fails without the ID
		return created.ID
	}
	pay := func(order string) string { return idOf(s.payOrder(order, order, 3000)) }
	emulate := func(path, body string) string {
		return idOf(s.do("POST", "/outside/psp/_emulator/"+path, "", "", body))
	}

	for fault, state := range map[string]string{"fail_later": "REVERSED", "fail_pending": "FAILED"} {
		refunds := "/payments/" + pay(fault) + "/refunds"
		emulate("faults", fmt.Sprintf(`[{"operation":"refund","do":%q,"by":"200ms"}]`, fault))
		s.do("POST", refunds, "", fault, `{"amount":1000}`)
		s.eventually(refunds, state)
	}
	for _, status := range []string{"won", "lost"} {
		payment := pay(status)
		dispute := emulate("disputes", fmt.Sprintf(`{"payment":%q}`, payment))
		s.eventually("/payments/"+payment, `"disputed":3000`)
		emulate("disputes/"+dispute+"/close", fmt.Sprintf(`{"status":%q}`, status))
		if status == "won" {
			s.eventually("/payments/"+payment+"/adjustments", `"amount":3000`)
		}
	}
	payment := pay("dashboard")
	emulate("refunds", fmt.Sprintf(`{"payment":%q,"amount":500}`, payment))
	s.eventually("/payments/"+payment, `"refunded":500`)
	s.eventually("/merchants/m1/balance", `"balance":23500`) // 12,000 at first, five payments, the lost dispute and 500
	s.eventually("/phone/screen?to=u1", "Refund")
	s.stop()

	if code, stdout, stderr := runHere(t, "audit", "--store", url); code != cli.ExitOK {
		t.Errorf("got the exit code %d, want 0:\n%s%s", code, stdout, stderr)
	}

	// The same database leaves no room for one more credit or notification.
	store, err := drivers.Store(t.Context(), url, app.Tables(), open.RequireSchema)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = store.Close() }()
	healthy, err := repair.Audit(t.Context(), store.DB)
	if err != nil {
		t.Fatal(err)
	}
	credited, notified := healthy, healthy
	credited.Credits++
	notified.NotificationsSent++
	for _, doubled := range []repair.AuditReport{credited, notified} {
		if len(report(doubled).Disagreements) == 0 {
			t.Errorf("got no disagreement for %+v", doubled)
		}
	}
}
