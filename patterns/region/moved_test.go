package region_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store/memory"
)

// Both Regions see one database here, as if nothing took any time; see TestNoTwoRegionsAcceptACallerAtOnceAndTheNewHomeKnowsEveryOrder.
func TestRequestThatItsCallerLeftBehindIsFinishedInTheNewHomeUnderTheSameName(t *testing.T) {
	t.Parallel()
	db, clock := memory.New(), clocktest.New(time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC))
	engine := func(here string) (region.Fence, *effect.Engine) {
		f := region.Fence{DB: db, Here: here, Homes: region.Homes{Regions: []string{"R1"}}}
		e, err := effect.New(effect.In(f), effect.Config{Clock: clock, Rerun: effect.RerunPending})
		if err != nil {
			t.Fatal(err)
		}
		return f, e
	}
	r1, old := engine("R1")
	r2, next := engine("R2")
	ctx := region.WithCaller(context.Background(), "ann")
	order := effect.Request{Scope: retryproof.Scope{Endpoint: "orders", Caller: "ann", Key: "k1"}, Fingerprint: retryproof.FingerprintOf(retryproof.Text("item", "tea"))}
	paid := effect.Finish{State: effect.Succeeded, Response: effect.Response{Status: 201}}

	if _, a, err := next.Begin(ctx, order); a != nil || err == nil {
		t.Fatalf("before the move R2: got %v, %v, want a refusal", a, err)
	}
	_, first, err := old.Begin(ctx, order)
	if err != nil || first == nil {
		t.Fatalf("R1: got %v, %v, want an attempt", first, err)
	}
	name := first.Key("charge")
	if err := r1.Leave(ctx, "ann", "R2"); err != nil {
		t.Fatal(err)
	}
	if _, err := first.Finish(ctx, paid); retryproof.OutcomeOf(err) != retryproof.Unknown || err == nil {
		t.Errorf("after the caller has left R1: got %v, want unknown", err)
	}
	if err := r2.Enter(ctx, "ann"); err != nil {
		t.Fatal(err)
	}
	if d, _, err := next.Begin(ctx, order); err != nil || d.Verdict != effect.Busy {
		t.Errorf("while the lease is alive: got %v, %v, want in progress", d.Verdict, err)
	}
	clock.Advance(7 * time.Second)
	_, second, err := next.Begin(ctx, order)
	if err != nil || second == nil || second.Key("charge") != name {
		t.Fatalf("R2: got %v, %v, want an attempt with the name %s", second, err, name)
	}
	if d, err := second.Finish(ctx, paid); err != nil || d.Verdict != effect.Replay {
		t.Errorf("got %v, %v, want it finished", d.Verdict, err)
	}
}
