package emulator

import (
	"net/url"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/lineartest"
)

func hardest() []lineartest.Case {
	form := func(text string) {
		if in, err := url.ParseQuery(text); err == nil {
			_, _ = parseForm(in, createParams...)
		}
	}
	return []lineartest.Case{
		{Name: "metadata", Parse: form, Input: lineartest.Count("", "metadata[%d]=1&", "")},
		{Name: "list", Parse: form, Input: lineartest.Repeat("", "payment_method_types[]=card&", "")},
		{Name: "quoted", Parse: func(text string) { _, _, _ = parseQuery(text) }, Input: lineartest.Repeat("metadata['a']:'", `\'`, "'")},
		{Name: "faults", Parse: func(text string) { _, _ = parseFaults([]byte(text)) }, Input: lineartest.Repeat("[", `{"do":"lose_reply"},`, `{"do":"lose_reply"}]`)},
	}
}

func TestRequest_MemoryIsLinearInSize(t *testing.T) {
	lineartest.Memory(t, 100, hardest()...)
}

// BenchmarkHardestInputs measures worst-case parsing time. The x/linear ratio should be about 1.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, hardest()...) }
