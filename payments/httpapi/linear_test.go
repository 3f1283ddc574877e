package httpapi

import (
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/lineartest"
	"github.com/retryproof/retryproof/payments/psp"
)

func hardest() []lineartest.Case {
	members := lineartest.Count("{", `"%d":"",`, `"amount":1}`)
	return []lineartest.Case{
		{
			Name:  "order",
			Parse: func(text string) { _, _ = ParseOrder([]byte(text), "", nil, psp.CommonCurrencies()) },
			Input: members,
		},
		{
			Name:  "refund",
			Parse: func(text string) { _, _ = parseRefund([]byte(text), psp.CommonCurrencies(), "USD") },
			Input: members,
		},
		{Name: "device", Parse: func(text string) {
			_, _ = readDevice(http.Header{HeaderDevice: {text}, HeaderDeviceAction: {text}})
		}, Input: lineartest.Repeat("", "1", "")},
	}
}

func TestParsers_UseLinearMemory(t *testing.T) {
	lineartest.Memory(t, 100, hardest()...)
}

// BenchmarkHardestInputs reports x/linear, which is about 1 if parsing takes linear time.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, hardest()...) }
