package sequence_test

import (
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// marks wraps sequence.Records. Its helpers return the status and the current mark as one line.
type marks struct {
	*testing.T
	sequence.Records
}

func newMarks(t *testing.T) marks {
	t.Parallel()
	return marks{t, sequence.In(memory.New())}
}

func (m marks) is(got, want any) {
	m.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		m.Errorf("got  %v\nwant %v", got, want)
	}
}

func (m marks) apply(subject string, n int64, value string) string {
	m.Helper()
	w := write(n, value)
	w.Subject, w.Now = subject, start
	r, err := m.Apply(m.Context(), w)
	if err != nil {
		return string(retrytype.CodeOf(err))
	}
	if stored, err := m.Get(m.Context(), phone, subject); err != nil ||
		!reflect.DeepEqual(*stored, r.Mark) || !stored.At.Equal(start) ||
		stored.Value != nil && len(stored.Value) == 0 {
		m.Errorf("returned %+v, but stored %+v, %v", r.Mark, stored, err)
	}
	return fmt.Sprintf("%s: %s by %s", r.Status, r.Mark.Value, r.Mark.Action)
}

func TestApply_IgnoresDelayedDuplicate(t *testing.T) {
	m := newMarks(t)
	m.is(m.apply("post_7", 0, "liked"), "invalid")
	m.is(m.apply("post_7", 41, "liked"), "applied: liked by act_41")
	m.is(m.apply("post_7", 41, "liked"), "duplicate: liked by act_41")
	m.is(m.apply("post_7", 41, "unliked"), "mismatch: liked by act_41")
	m.is(m.apply("post_7", 42, "unliked"), "applied: unliked by act_42")
	m.is(m.apply("post_7", 41, "liked"), "stale: unliked by act_42")
	m.is(m.apply("post_8", 41, "liked"), "applied: liked by act_41") // subjects are independent
	m.is(m.apply("post_9", 1, strings.Repeat("x", sequence.MaxValueBytes))[:9], "applied: ")
}

func TestRecent_PagesByDescendingVersion(t *testing.T) {
	m := newMarks(t)
	last := func() string {
		got, err := m.Last(t.Context(), phone)
		if got == nil {
			return fmt.Sprint("none ", err)
		}
		return fmt.Sprint(got.Subject, got.Version)
	}

	m.is(last(), "none <nil>")
	for _, line := range []sequence.CounterID{
		{Stream: "likes", Caller: "u1", Device: "D2"},
		{Stream: "likes", Caller: "u1:D1", Device: "x"},
	} {
		if _, err := m.Apply(t.Context(), sequence.Write{CounterID: line, Subject: "s", Version: 99, Action: "a"}); err != nil {
			t.Fatal(err)
		}
	}

	want := []string{}
	for _, w := range []struct {
		subject string
		n       int64
	}{{"g", 8}, {"f", 9}, {"e", 10}, {"d", 41}, {"c", 41}, {"b", 41}, {"a", math.MaxInt64}} {
		m.apply(w.subject, 1, "before")
		m.apply(w.subject, w.n, "")
		want = append([]string{fmt.Sprint(w.subject, w.n)}, want...)
		m.is(last(), want[0])
	}

	for limit := range len(want) + 2 {
		var got []string
		var after sequence.Mark
		for range len(want) + 1 {
			page, err := m.Recent(t.Context(), phone, after, limit)
			if err != nil || len(page) > limit {
				t.Fatalf("got %d marks, %v, want %d at most", len(page), err, limit)
			}
			for _, after = range page {
				got = append(got, fmt.Sprint(after.Subject, after.Version))
			}
		}

		if limit > 0 {
			m.is(strings.Join(got, " "), strings.Join(want, " "))
		}
	}

	if none, err := m.Get(t.Context(), phone, "nothing"); none != nil || err != nil {
		t.Errorf("got %v, %v, want no mark", none, err)
	}
}
