package check_test

import (
	"testing"

	"github.com/retryproof/retryproof/internal/lineartest"
	"github.com/retryproof/retryproof/patterns/check"
)

func hardest() []lineartest.Case {
	parse := func(text string) { _, _ = check.Parse([]byte(text)) }
	return []lineartest.Case{
		{Name: "unknown members", Parse: parse, Input: lineartest.Count("{", "\"%d\":1,\n", `"x":1}`)},
		{Name: "nested", Parse: parse, Input: lineartest.Repeat(`{"client":{"x":[`, "[{}],", "0]}}")},
		{Name: "one name", Parse: parse, Input: lineartest.Repeat(`{"`, "client", `":1}`)},
		{Name: "duration", Parse: func(text string) { _, _ = check.ParseDuration(text) }, Input: lineartest.Repeat("", "1s", "")},
	}
}

// case 81
func TestAFileTakesMemoryInProportionToItsLength(t *testing.T) {
	lineartest.Memory(t, 100, hardest()...)
}

// BenchmarkHardestInputs is case 81 in time: x/linear is about 1.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, hardest()...) }
