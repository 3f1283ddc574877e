package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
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
