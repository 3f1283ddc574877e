package sequence_test

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/retrytype"
)

var phone = sequence.CounterID{Stream: "likes", Caller: "u1", Device: "D1"}

func write(n int64, value string) sequence.Write {
	return sequence.Write{
		CounterID: phone,
		Subject:   "post_7",
		Version:   n,
		Action:    fmt.Sprint("act_", n),
		Value:     []byte(value),
	}
}

func checked(t *testing.T, w sequence.Write) sequence.Write {
	t.Helper()
	w, err := sequence.Check(w)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func TestNext_AppliesOnlyHigherVersions(t *testing.T) {
	t.Parallel()
	current := sequence.Next(nil, checked(t, write(41, "liked"))).Mark
	otherAction := write(41, "liked")
	otherAction.Action = "act_other"
	for what, c := range map[string]struct {
		write sequence.Write
		want  sequence.Status
		value string
	}{
		"next version":     {write(42, "unliked"), sequence.Applied, "unliked"},
		"maximum version":  {write(math.MaxInt64, "unliked"), sequence.Applied, "unliked"},
		"duplicate":        {write(41, "liked"), sequence.Duplicate, "liked"},
		"different value":  {write(41, "unliked"), sequence.Mismatch, "liked"},
		"different action": {otherAction, sequence.Mismatch, "liked"},
		"previous version": {write(40, "unliked"), sequence.Stale, "liked"},
		"first version":    {write(1, "unliked"), sequence.Stale, "liked"},
	} {
		got := sequence.Next(&current, checked(t, c.write))
		if got.Status != c.want || string(got.Mark.Value) != c.value {
			t.Errorf("%s: got %v with %q, want %v with %q", what, got.Status, got.Mark.Value, c.want, c.value)
		}
	}
}

// Adding a fingerprinted field in a new release must not turn a duplicate into a mismatch.
func TestNext_ComparesFingerprintsAcrossReleases(t *testing.T) {
	t.Parallel()
	before := write(41, "liked")
	before.Fingerprint = retrytype.FingerprintOf(retrytype.Text("post", "7"))
	after := before
	after.Fingerprint = retrytype.FingerprintOf(retrytype.Text("post", "7"), retrytype.Text("mood", "").Since(2))
	for _, pair := range [][2]sequence.Write{{before, after}, {after, before}} {
		mark := sequence.Next(nil, checked(t, pair[0])).Mark
		if got := sequence.Next(&mark, checked(t, pair[1])).Status; got != sequence.Duplicate {
			t.Errorf("got %v, want %v", got, sequence.Duplicate)
		}
	}
}

func TestCheck_RejectsInvalidWrites(t *testing.T) {
	t.Parallel()
	for what, mutate := range map[string]func(*sequence.Write){
		"version 0":  func(w *sequence.Write) { w.Version = 0 },
		"version -1": func(w *sequence.Write) { w.Version = -1 },
		"no stream":  func(w *sequence.Write) { w.Stream = "" },
		"no caller":  func(w *sequence.Write) { w.Caller = "" },
		"no device":  func(w *sequence.Write) { w.Device = "" },
		"no action":  func(w *sequence.Write) { w.Action = "" },
		"value too long": func(w *sequence.Write) {
			w.Value = []byte(strings.Repeat("x", sequence.MaxValueBytes+1))
		},
		"bad fingerprint": func(w *sequence.Write) { w.Fingerprint = "x" },
	} {
		w := write(41, "liked")
		mutate(&w)
		_, err := sequence.Check(w)
		if retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("%s: got %v, want NotDone with CodeInvalid", what, err)
		}
	}
}
