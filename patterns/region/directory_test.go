package region_test

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func newDirectory(t *testing.T, names ...string) region.Directory {
	t.Helper()
	d := region.Directory{DB: memory.New()}
	for _, name := range names {
		wantError(t, d.Add(t.Context(), name, "https://"+name+".example"), "")
	}
	return d
}

func wantError(t *testing.T, err error, want retrytype.Code) {
	t.Helper()
	if retrytype.CodeOf(err) != want || want == "" && err != nil {
		t.Fatalf("got %v, want code %q", err, want)
	}
}

// writeAt makes an update for ann in a Region that takes any caller without a home.
func writeAt(t *testing.T, d region.Directory, here string) error {
	fence := region.Fence{DB: d.DB, Here: here, Homes: region.Homes{Regions: []string{here}}}
	return fence.Update(region.WithCaller(t.Context(), "ann"), store.Op{Decide: func(*store.Tx) error { return nil }})
}

func TestDirectory_OnlyMoveChangesHome(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), newDirectory(t, "R1", "R2")
	wantError(t, writeAt(t, d, "R1"), "")

	wantError(t, d.Add(ctx, "R3", "https://r3.example"), "")
	wantError(t, d.Remove(ctx, "R2"), "")
	wantError(t, d.Remove(ctx, "R1"), retrytype.CodeStateChanged)
	wantError(t, d.Move(ctx, "ann", "R2"), retrytype.CodeNotFound)
	wantError(t, writeAt(t, d, "R3"), retrytype.CodeOtherRegion)
	wantError(t, writeAt(t, d, "R1"), "")

	for range 2 {
		wantError(t, d.Move(ctx, "ann", "R3"), "")
		wantError(t, writeAt(t, d, "R1"), retrytype.CodeOtherRegion)
		wantError(t, writeAt(t, d, "R3"), "")
	}
}

func TestDirectory_RemovingLastRegionDeletesHomes(t *testing.T) {
	t.Parallel()
	d := newDirectory(t, "R1")
	wantError(t, writeAt(t, d, "R1"), "")

	wantError(t, d.Remove(t.Context(), "R1"), "")
	wantError(t, writeAt(t, d, "R2"), "")
}

func TestDirectory_AddRejectsBadNamesAndPlainHTTP(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	for name, url := range map[string]string{
		"":      "https://r1.example",
		"R1\nX": "https://r1.example",
		"R1":    "http://r1.example",
		"R2":    "https://user:secret@r2.example",
	} {
		wantError(t, d.Add(t.Context(), name, url), retrytype.CodeInvalid)
	}
}

func TestDirectory_HeartbeatIncreasesWhenClockGoesBack(t *testing.T) {
	t.Parallel()
	d, now := newDirectory(t, "R1"), time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

	first, err := d.Heartbeat(t.Context(), "R1", now)
	wantError(t, err, "")
	second, err := d.Heartbeat(t.Context(), "R1", now.Add(-time.Hour))
	wantError(t, err, "")
	if !first.Equal(now) || !second.After(first) {
		t.Errorf("got heartbeats %v and %v, want %v and a later one", first, second, now)
	}

	_, err = d.Heartbeat(t.Context(), "R2", now)
	wantError(t, err, retrytype.CodeNotFound)
}
