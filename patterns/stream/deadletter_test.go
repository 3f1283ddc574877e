package stream_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
)

func TestJob_AnUndecodedEventStaysOneDeadLetter(t *testing.T) {
	t.Parallel()
	valid := sale{Merchant: "m1", Amount: 100}
	for name, test := range map[string]struct {
		event        event
		reason, data string
	}{
		// A retry must not decode Raw, although it is the JSON of a valid event.
		"an error": {event{ID: "e2", Err: errors.New("bad date"), Raw: []byte(`{"Merchant":"m1"}`)}, "bad date", "m1"},
		"no ID":    {event{At: now, Data: valid}, "no ID", "m1"},
		"empty":    {event{}, "no ID", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			w.log.events = append(w.log.events, test.event, test.event)
			w.sold("e1", "m1", 1)

			for range 2 {
				w.restart()
				w.run(3 * time.Second)
				w.want("m1 2026-12-22 USD 1 1")
				w.wantLetters(1)
			}
			w.wantObserved(stream.ObservedDeadLetter, 2)
			letter := w.letters()[0]
			if !strings.Contains(letter["reason"], test.reason) || !strings.Contains(letter["data"], test.data) {
				t.Errorf("got %q, want the reason %q and the data %q", letter, test.reason, test.data)
			}

			w.sold("e2", "m1", 2) // the corrected event
			w.run(3 * time.Second)
			w.want("m1 2026-12-22 USD 3 2")
		})
	}
}

func TestJob_UndecodedEventsWithOneIDKeepTheirLetters(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.log.events = []event{
		{ID: "e1", At: now, Data: sale{Kind: "tip"}},
		{ID: "e1", Err: errors.New("cut off"), Raw: []byte("{")},
		{ID: "e1", Err: errors.New("cut off"), Raw: []byte("[")},
	}
	w.run(3 * time.Second)
	w.wantLetters(3)
}

func TestJob_AHeartbeatAdvancesTheWatermark(t *testing.T) {
	t.Parallel()
	for _, heartbeat := range []event{{At: now}, {ID: "e1", At: now, Err: stream.ErrIgnored}} {
		w := newFixture(t)
		w.log.events = append(w.log.events, heartbeat)
		w.run(3 * time.Second)

		w.wantLetters(0)
		if last, err := stream.Last(t.Context(), w.db, "totals"); err != nil || !last.Watermark.Equal(now) {
			t.Errorf("got the watermark %v, %v, want %v", last.Watermark, err, now)
		}
	}
}

// A source may have set At before its decoding failed, so that time can be wrong.
func TestJob_AnUndecodedEventDoesNotAdvanceTheWatermark(t *testing.T) {
	t.Parallel()
	for name, undecoded := range map[string]event{
		"an error": {ID: "e1", At: now, Err: errors.New("bad amount")},
		"no ID":    {At: now, Data: sale{Merchant: "m1", Amount: 100}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			backlog := event{ID: "e2", At: now.Add(-24 * time.Hour), Data: sale{Merchant: "m1", Amount: 1}}
			w.log.events = []event{undecoded, backlog}
			w.run(3 * time.Second)

			w.wantObserved(stream.ObservedLate, 0)
			w.want("m1 2026-12-22 USD 1 1")
		})
	}
}

// acceptTips is the Row of a release that cures the dead letters of tips.
func acceptTips(s sale) (total, error) { return program.Row(sale{Merchant: s.Merchant}) }

func TestJob_ARetriedLetterMarksItsResult(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.log.events = []event{
		{ID: "e1", At: now, Data: sale{"m1", 1, ""}},
		{ID: "tip", At: now, Data: sale{"m1", 1, "tip"}},
		{ID: "late", At: now.Add(-3 * time.Hour), Data: sale{"m1", 1, ""}},
	}
	w.run(3 * time.Second)
	w.clock.Advance(time.Minute)
	w.recount() // it includes the tip
	w.run(3 * time.Second)
	w.wantSaved("m1", 3, "3", true)

	w.program.Row = acceptTips
	w.restart()
	w.run(3 * time.Second)
	w.wantSaved("m1", 4, "3", false)

	w.clock.Advance(time.Minute)
	w.recount()
	w.run(3 * time.Second)
	w.wantSaved("m1", 3, "3", true)
}

func TestJob_LettersWithOneIDCountOnceInEachResult(t *testing.T) {
	t.Parallel()
	late := now.Add(-3 * time.Hour)
	for name, test := range map[string]struct {
		at     time.Time
		sales  []sale
		m1, m2 int64
	}{
		"late, for two merchants": {at: late, sales: []sale{{"m1", 1, "tip"}, {"m2", 1, "tip"}}, m1: 1, m2: 1},
		"late, in two attempts":   {at: late, sales: []sale{{"m1", 1, "tip 1"}, {"m1", 1, "tip 2"}, {"m2", 1, "tip"}}, m1: 1, m2: 1},
		// A known ID leaves the event to the recount.
		"for two merchants":    {at: now, sales: []sale{{"m1", 1, "tip"}, {"m2", 1, "tip"}}, m1: 1},
		"after a counted copy": {at: now, sales: []sale{{"m1", 1, ""}, {"m1", 1, "tip"}, {"m2", 1, "tip"}}, m1: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			w.program.Fingerprint = nil
			w.log.events = []event{{At: now}}
			for _, s := range test.sales {
				w.log.events = append(w.log.events, event{ID: "e1", At: test.at, Data: s})
			}
			w.restart()
			w.run(3 * time.Second)

			w.program.Row = acceptTips
			w.restart()
			w.run(3 * time.Second)
			w.wantLetters(0)
			w.wantSaved("m1", test.m1, w.job.Position(), false)
			w.wantSaved("m2", test.m2, w.job.Position(), false)
		})
	}
}
