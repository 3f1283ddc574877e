package emulator_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp/emulator"
)

// Concurrent requests can reach the journal out of sequence. Lists must use sequence order,
// both before and after a restart.
func TestList_IgnoresJournalOrder(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var second object
	w.journal.onAppend = func() { second = read(t, w.do(charge("k2"))) } // sequenced second, journaled first
	first := read(t, w.do(charge("k1")))
	for range 2 {
		for _, path := range []string{"/v1/payment_intents", "/v1/payment_intents/search"} {
			request := get(path)
			if path != "/v1/payment_intents" {
				request = get(path, "query", "metadata['payment_id']:'pay_7'")
			}
			got := read(t, w.do(request)).Data
			if len(got) != 2 || got[0].ID != second.ID || got[1].ID != first.ID {
				t.Errorf("%s: got %v, want %s, %s", path, got, second.ID, first.ID)
			}
		}
		w.restart()
	}
}

// A cursor outside the filtered range still marks a position in the list.
func TestList_AcceptsCursorOutsideRange(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var ids []string
	for i := range 4 {
		ids = append(ids, read(t, w.do(charge("k"+strconv.Itoa(i)))).ID)
		w.clock.advance(time.Minute)
	}

	early := strconv.FormatInt(w.clock.Now().Add(-2*time.Minute).Unix(), 10) // only the first two are before it
	for _, c := range []struct {
		name, cursor string
		want         []string
	}{
		{"starting_after", ids[3], []string{ids[1], ids[0]}},
		{"starting_after", ids[1], []string{ids[0]}},
		{"starting_after", ids[0], nil},
	} {
		got := read(t, w.do(get("/v1/payment_intents", c.name, c.cursor, "created[lt]", early))).Data
		same := len(got) == len(c.want)
		for i := range got {
			same = same && got[i].ID == c.want[i]
		}
		if !same {
			t.Errorf("%s %s: got %v, want %v", c.name, c.cursor, got, c.want)
		}
	}
	if got := read(t, w.do(get("/v1/payment_intents", "starting_after", "pi_none"))); got.Error.Param != "starting_after" {
		t.Errorf("an unknown cursor: got %+v, want its own parameter named", got.Error)
	}
}

func TestParseFaults_RejectsNonList(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"null", "{}", "7", "[] []"} {
		if got, err := emulator.ParseFaults([]byte(text)); err == nil {
			t.Errorf("%s: got %v, want an error", text, got)
		}
	}
}
