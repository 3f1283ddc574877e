package dynamodb

import (
	"cmp"
	"math"
	"math/big"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/store"
)

func FuzzEncode_PreservesOrder(f *testing.F) {
	f.Add("a", "a\x00", int64(-1), int64(0))
	f.Add("a", "a\x00\xff", int64(math.MinInt64), int64(math.MaxInt64))
	f.Add(strings.Repeat("x", 239), strings.Repeat("x", 240), int64(7), int64(7))
	f.Add(strings.Repeat("x", 500), strings.Repeat("x", 499)+"y", int64(7), int64(7))
	f.Fuzz(func(t *testing.T, text1, text2 string, n1, n2 int64) {
		a := []store.Value{{Kind: store.Blob, Text: text1}, store.N(n1), {}}
		b := []store.Value{{Kind: store.Blob, Text: text2}, store.N(n2), {}}
		got, want := strings.Compare(encode(a), encode(b)), slices.CompareFunc(a, b, store.Compare)
		cut := len(text1) >= maxString && len(text2) >= keptPrefix || len(text2) >= maxString && len(text1) >= keptPrefix
		if cut && strings.HasPrefix(text2, text1[:keptPrefix]) { // Sorted by digest; check only equality.
			got, want = min(got*got, 1), min(want*want, 1)
		}
		if got != cmp.Compare(want, 0) {
			t.Errorf("%q %d and %q %d: got the order %d, want %d", text1, n1, text2, n2, got, want)
		}
	})
}

func TestEncode_LongestKeyFits(t *testing.T) {
	t.Parallel()
	text := store.S(strings.Repeat("x", 512))
	if got := len(encode([]store.Value{text, text, text, store.N(1), text})); got > maxSort {
		t.Errorf("got %d bytes, want %d at most", got, maxSort)
	}
}

// The shard limits must add up to exactly the int64 range.
func FuzzShare_AddsUpToTotal(f *testing.F) {
	for _, n := range []int64{0, 1, -1, 7, math.MaxInt64, math.MinInt64} {
		f.Add(n, uint8(3))
	}
	f.Fuzz(func(t *testing.T, total int64, parts uint8) {
		n := int(parts)%maxPartitions + 1
		sum := new(big.Int)
		for i := range n {
			part := share(total, i, n)
			sum.Add(sum, big.NewInt(part))
			if part > share(math.MaxInt64, i, n) || part < share(math.MinInt64, i, n) {
				t.Errorf("part %d of %d of %d: got %d, which is beyond its limits", i, n, total, part)
			}
		}
		if sum.Cmp(big.NewInt(total)) != 0 {
			t.Errorf("%d parts of %d: got the sum %v", n, total, sum)
		}
	})
}

func TestConfig_ReportsAllInvalidFields(t *testing.T) {
	t.Parallel()
	if err := (Config{}).validate(); err != nil {
		t.Errorf("the zero value: got %v, want nil", err)
	}
	err := Config{Table: "a", Partitions: 99, MaxGroup: -1, Timeout: tokenLifetime}.validate()
	for _, want := range []string{"Table", "Partitions", "MaxGroup", "Timeout"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to name %s", err, want)
		}
	}
}
