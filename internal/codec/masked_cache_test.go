package codec

import (
	"encoding/json"
	"testing"
)

// manyFlags is a marshaler whose bools have more combinations than the cache has entries.
type manyFlags struct {
	Note                                  string
	A, B, C, D, E, F, G, H, I, J, K, L, M bool
}

func (m manyFlags) MarshalJSON() ([]byte, error) { return json.Marshal(m.Note) }

func (m *manyFlags) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, &m.Note) }

func TestCheckUnmasked_CacheIsBounded(t *testing.T) {
	t.Parallel()
	for n := range maxMasks + maxMasks/4 {
		m := manyFlags{Note: "tea"}
		for bit, flag := range []*bool{&m.A, &m.B, &m.C, &m.D, &m.E, &m.F, &m.G, &m.H, &m.I, &m.J, &m.K, &m.L, &m.M} {
			*flag = n>>bit&1 == 1
		}
		if err := CheckUnmasked(&m, new(manyFlags)); err != nil {
			t.Fatal(err)
		}
	}

	entries := 0
	for range masks.Range {
		entries++
	}
	if entries > maxMasks || masksStored.Load() <= maxMasks {
		t.Errorf("got %d entries of %d results, want at most %d of more", entries, masksStored.Load(), maxMasks)
	}
}
