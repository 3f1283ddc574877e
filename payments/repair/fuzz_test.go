package repair

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/lineartest"
	"github.com/retryproof/retryproof/retrytype"
)

// A cursor round-trips for any ID.
func FuzzCursor(f *testing.F) {
	f.Add("pay_1:cancel", int64(1_772_600_767_000_000))
	f.Add("x", int64(-1))
	f.Fuzz(func(t *testing.T, id string, micros int64) {
		if _, _, err := fromCursor(id); err != nil && retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("%q: got %v", id, err)
		}
		at := time.UnixMicro(micros).UTC()
		gotID, gotAt, err := fromCursor(cursor(retrytype.ID(id), at))
		if id == "" {
			if err == nil {
				t.Error("a cursor without an id was read")
			}
			return
		}
		if err != nil || string(gotID) != id || !gotAt.Equal(at) {
			t.Errorf("got %q, %v, %v, want %q, %v", gotID, gotAt, err, id, at)
		}
	})
}

func TestFromCursor_UsesLinearMemory(t *testing.T) {
	lineartest.Memory(t, 100, lineartest.Case{
		Name:  "cursor",
		Parse: func(text string) { _, _, _ = fromCursor(text) },
		Input: lineartest.Repeat("", "1 ", ""),
	})
}
