package emulator

import (
	"net/url"
	"testing"

	"github.com/retryproof/retryproof/internal/lineartest"
)

func hardest() []lineartest.Case {
	form := func(text string) {
		if in, err := url.ParseQuery(text); err == nil {
			_, _ = parseForm(in, createParams...)
		}
	}
	return []lineartest.Case{
		{Name: "metadata", Parse: form, Input: lineartest.Count("", "metadata[%d]=1&", "")},
		{Name: "list", Parse: form, Input: lineartest.Repeat("", "expand[]=latest_charge&", "")},
		{Name: "search", Parse: func(text string) { _, _ = parseQuery(text) }, Input: lineartest.Repeat("", "status:'a' AND ", "status:'a'")},
		{Name: "quoted", Parse: func(text string) { _, _ = parseQuery(text) }, Input: lineartest.Repeat("status:'", `\'`, "'")},
		{Name: "faults", Parse: func(text string) { _, _ = ParseFaults([]byte(text)) }, Input: lineartest.Repeat("[", `{"do":"lose_reply"},`, `{"do":"lose_reply"}]`)},
	}
}

func TestRequest_MemoryIsLinearInSize(t *testing.T) {
	lineartest.Memory(t, 100, hardest()...)
}

// BenchmarkHardestInputs measures worst-case parsing time. The x/linear ratio should be about 1.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, hardest()...) }
