package bboltstore

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"testing"

	"github.com/retryproof/retryproof/store"
)

func FuzzEncode_PreservesOrder(f *testing.F) {
	f.Add("a", "a\x00", int64(-1), int64(0))
	f.Add("a", "a\x00\xff", int64(math.MinInt64), int64(math.MaxInt64))
	f.Add("", "\x00\x01", int64(7), int64(7))
	f.Fuzz(func(t *testing.T, text1, text2 string, n1, n2 int64) {
		a := []store.Value{{Kind: store.Blob, Text: text1}, store.N(n1), {}}
		b := []store.Value{{Kind: store.Blob, Text: text2}, store.N(n2), {}}
		if got, want := bytes.Compare(encode(a), encode(b)), slices.CompareFunc(a, b, store.Compare); got != cmp.Compare(want, 0) {
			t.Errorf("%v and %v: got the order %d, want %d", a, b, got, want)
		}
		if got := decode(encode(a)); !slices.Equal(got, a) {
			t.Errorf("got %v, want %v", got, a)
		}
	})
}
