package checkconfig

import (
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/testing/lineartest"
)

func hardest() []lineartest.Case {
	parse := func(text string) { _, _ = Parse("f", []byte(text)) }
	return []lineartest.Case{
		{Name: "unknown members", Parse: parse, Input: lineartest.Count("{", "\"%d\":1,\n", `"x":1}`)},
		{Name: "nested", Parse: parse, Input: lineartest.Repeat(`{"client":{"x":[`, "[{}],", "0]}}")},
		{Name: "one name", Parse: parse, Input: lineartest.Repeat(`{"`, "client", `":1}`)},
		{
			Name:  "duration",
			Parse: func(text string) { _, _ = cli.ParseDuration(text) },
			Input: lineartest.Repeat("", "1s", ""),
		},
	}
}

func TestParse_MemoryIsLinear(t *testing.T) {
	lineartest.Memory(t, 100, hardest()...)
}

// BenchmarkHardestInputs reports x/linear, which is about 1 if parsing takes linear time.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, hardest()...) }
