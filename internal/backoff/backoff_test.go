package backoff_test

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
)

func TestAfter_DoublesToMax(t *testing.T) {
	t.Parallel()
	d := backoff.Doubling{Min: 200 * time.Millisecond, Max: 30 * time.Second}
	for failures, want := range map[int]time.Duration{
		-1: 200 * time.Millisecond, 0: 200 * time.Millisecond, 1: 200 * time.Millisecond, 2: 400 * time.Millisecond,
		7: 12800 * time.Millisecond, 8: 25600 * time.Millisecond, 9: 30 * time.Second, 10: 30 * time.Second, math.MaxInt32: 30 * time.Second,
	} {
		if got := d.After(failures); got != want {
			t.Errorf("after %d failures: got %v, want %v", failures, got, want)
		}
	}
}

func TestDrawn_IsInUpperHalf(t *testing.T) {
	t.Parallel()
	d, r := backoff.Doubling{Min: 200 * time.Millisecond, Max: 30 * time.Second}, rand.NewPCG(1, 2)
	for range 1000 {
		if got := d.Drawn(2, r); got < 200*time.Millisecond || got > 400*time.Millisecond {
			t.Fatalf("got %v, want 200 to 400 ms", got)
		}
	}
}

func TestAfter_DoesNotOverflow(t *testing.T) {
	t.Parallel()
	d := backoff.Doubling{Min: time.Second, Max: math.MaxInt64}
	for failures := 1; failures < 100; failures++ {
		if got := d.After(failures); got < time.Second {
			t.Errorf("after %d failures: got %v, want no less than the shortest", failures, got)
		}
	}
}

func TestAtLeast_SumsHalfDelays(t *testing.T) {
	t.Parallel()
	d := backoff.Doubling{Min: time.Second, Max: 8 * time.Second}
	for _, c := range []struct {
		tries int
		want  time.Duration
	}{
		{0, 0},
		{1, 0},
		{2, 500 * time.Millisecond},
		{4, 3500 * time.Millisecond},  // 0.5 + 1 + 2
		{6, 11500 * time.Millisecond}, // and 4 + 4
		{1_000_001, 3_999_991_500 * time.Millisecond}, // computed without a loop
		{math.MaxInt, math.MaxInt64},
	} {
		if got := d.AtLeast(c.tries); got != c.want {
			t.Errorf("%d tries: got %v, want %v", c.tries, got, c.want)
		}
	}
}
