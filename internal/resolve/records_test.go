package resolve_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/store/memory"
)

// case 19: a resolver is shown what it may take over, and no more.
func TestEffectIsDueWhenItMayBeTakenOver(t *testing.T) {
	t.Parallel()
	db := memory.New()
	for _, id := range []retryproof.ID{"pending", "unknown", "asked"} { // each has a lease of 5 s
		_, err := effect.In(db).Begin(t.Context(), effect.BeginParams{Scope: retryproof.Scope{Endpoint: "e", Caller: "u1", Key: retryproof.Key(id)}, GuardID: id,
			Fingerprint: "1=x", Owner: "A", Now: start, Until: start.Add(5 * time.Second)})
		if err == nil && id == "unknown" {
			_, err = effect.In(db).Transition(t.Context(), effect.TransitionParams{ID: id, From: []effect.State{effect.Pending}, To: effect.Unknown, By: "A", Now: start, NextAt: start.Add(3 * time.Second)})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	_, err := effect.In(db).TakeOver(t.Context(), effect.TakeOverParams{GuardID: "asked", GuardFrom: "A", Owner: "R", Now: start.Add(7 * time.Second), Until: start.Add(9 * time.Second),
		Margin: time.Second, To: effect.Unknown, GuardOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	const tick = time.Microsecond
	for _, c := range []struct {
		after time.Duration
		only  bool
		want  string
	}{
		{3*time.Second - tick, false, ""}, {3 * time.Second, false, "unknown "}, {6 * time.Second, false, "unknown "}, {6*time.Second + tick, false, "unknown pending "},
		{10 * time.Second, false, "unknown pending "}, {10*time.Second + tick, false, "unknown pending asked "}, {time.Hour, true, "unknown asked "},
	} {
		due, err := resolve.In(db).Due(t.Context(), resolve.Due{Now: start.Add(c.after), Margin: time.Second, Limit: 9, UnknownOnly: c.only})
		got := ""
		for _, g := range due {
			got += fmt.Sprint(g.ID, " ")
		}
		if got != c.want || err != nil {
			t.Errorf("after %v: got %q, %v, want %q", c.after, got, err, c.want)
		}
	}
}
