package payments

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/lineartest"
	"github.com/retryproof/retryproof/retrytype"
)

func TestPaymentOf_IgnoresRefundEvents(t *testing.T) {
	t.Parallel()
	for event, want := range map[string]retrytype.ID{
		"pay_1:SUCCEEDED": "pay_1", "pay_1:cancel:SUCCEEDED": "", "ref_1:SUCCEEDED": "", "pay_1": "", "": "", strings.Repeat(":", 3): "",
	} {
		if got := paymentOf(event); got != want {
			t.Errorf("%s: got %q, want %q", event, got, want)
		}
	}
}

func TestReadEvent_UsesLinearMemory(t *testing.T) {
	lineartest.Memory(t, 100, lineartest.Case{
		Name:  "message",
		Parse: func(text string) { _ = readEvent([]byte(text), new(eventBody)) },
		Input: lineartest.Count("{", `"%d":"",`, `"amount":1}`),
	})
}
