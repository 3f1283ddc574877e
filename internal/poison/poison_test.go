package poison

import (
	"strconv"
	"testing"
	"time"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func TestDetector_RequiresRecentWorkThatBeganAfterTheFailure(t *testing.T) {
	t.Parallel()
	var d Detector
	want := func(what string, after time.Time, poison bool) {
		t.Helper()
		if got := d.IsPoison("a", after); got != poison {
			t.Errorf("%s: got %t, want %t", what, got, poison)
		}
	}

	inFlight := d.Begin()
	d.Failed("a", start)
	d.Succeeded(inFlight, start)
	want("work in flight", time.Time{}, false)

	d.Succeeded(d.Begin(), start)
	d.Failed("a", start)
	want("later work", time.Time{}, true)
	want("old success", start, false)

	d.Remove("a")
	d.Failed("a", start)
	want("after a redrive", time.Time{}, false)
}

func TestDetector_IsBoundedAndMakesRoom(t *testing.T) {
	t.Parallel()
	var d Detector
	for i := range maxTracked + 1 {
		d.Failed(strconv.Itoa(i), start)
	}
	if len(d.failing) != maxTracked {
		t.Errorf("got %d records, want %d", len(d.failing), maxTracked)
	}

	d.Failed("new", start.Add(expiry))
	d.Succeeded(d.Begin(), start.Add(expiry))
	if !d.IsPoison("new", start) {
		t.Error("abandoned records prevent the detection of a new poison message")
	}
}
