// Package lineartest checks that a parser's cost is linear in its input size, so that
// untrusted input cannot cause a denial of service.
package lineartest

import (
	"fmt"
	"math"
	"runtime"
	"strings"
	"testing"
)

// A Case pairs a parser with its worst-case input.
type Case struct {
	Name string
	// Input generates about size bytes of input.
	Input func(size int) string
	// Parse runs the parser and discards the result.
	Parse func(text string)
}

// Repeat returns a function for Case.Input that repeats text between head and tail.
func Repeat(head, text, tail string) func(size int) string {
	return func(size int) string { return head + strings.Repeat(text, size/len(text)) + tail }
}

// Count returns a generator of parser input for Case.Input. The input consists of head, a series of
// decreasing numbers that are each printed with format, and tail.
func Count(head, format, tail string) func(size int) string {
	return func(size int) string {
		var b strings.Builder
		b.WriteString(head)
		for i := size; b.Len() < size; i-- {
			fmt.Fprintf(&b, format, i)
		}
		return b.String() + tail
	}
}

// short is the size of the short test input in bytes, and the long one is factor times that. A
// quadratic parser then costs factor times as much per byte on the long input.
const (
	short  = 16 << 10
	factor = 16
)

// Memory fails the test if parsing a long input allocates more than atMost bytes per input byte, or
// over four times as much per byte as a short input. It measures the whole process, so the calling
// test must not be parallel.
func Memory(t *testing.T, atMost float64, cases ...Case) {
	t.Helper()
	for _, c := range cases {
		before, after := c.memory(short), c.memory(short*factor)
		t.Logf("%s: allocated %.1f bytes per input byte for the short input and %.1f for the long one",
			c.Name, before, after)
		if after > atMost || after > 4*before+1 {
			t.Errorf("%s: allocated %.1f bytes per input byte at size %d and %.1f at size %d; "+
				"want memory use linear in the input size, and at most %.0f bytes per input byte at the larger size",
				c.Name, before, short, after, short*factor, atMost)
		}
	}
}

// memory returns the bytes allocated per input byte, as the minimum of three runs.
func (c Case) memory(size int) float64 {
	text := c.Input(size)
	least := uint64(math.MaxUint64)
	var before, after runtime.MemStats
	for range 3 {
		runtime.ReadMemStats(&before)
		c.Parse(text)
		runtime.ReadMemStats(&after)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	return float64(least) / float64(len(text))
}

// Time benchmarks each parser on a short and a long input. A linear parser has about the same MB/s on
// both, and a quadratic one is 16 times slower on the second.
func Time(b *testing.B, cases ...Case) {
	for _, c := range cases {
		for _, size := range []int{short, short * factor} {
			b.Run(fmt.Sprint(c.Name, "/", size), func(b *testing.B) {
				text := c.Input(size)
				b.SetBytes(int64(len(text)))
				for b.Loop() {
					c.Parse(text)
				}
			})
		}
	}
}
