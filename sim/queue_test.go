package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// The inbox, the versions and the compare-and-sets protect a payment, and no feature of a
// queue. The random worlds say so only while they have every kind of queue.
func TestRandomWorldsHaveEveryKindOfQueue(t *testing.T) {
	t.Parallel()
	met := map[string]int{}
	for seed := uint64(1); seed <= 1000; seed++ {
		p, f := PlanOf(seed), queuememory.SQSFIFO()
		if p.Queue.Features != nil {
			f = *p.Queue.Features
		}
		if p.Log != nil {
			met[fmt.Sprintf("log, transactions %v, isolation %d", p.Log.TransactionalID != nil, p.Log.Isolation)]++
			continue
		}
		for kind, is := range map[string]bool{
			"no window": f.DedupWindow == 0, "a window that is shorter than a lease": f.DedupWindow == 10*time.Second, "5 minutes": f.DedupWindow == 5*time.Minute,
			"ids per group": f.DedupScope == queue.DedupPerGroup, "a window that repeats extend": f.DedupExtends, "a window that ends at acks": f.DedupEndsAtAck,
			"no order": f.Order == queue.Unordered, "several in flight": f.Order == queue.Ordered, "one at a time": f.Order == queue.OneAtATime,
			"no delay": f.MaxNackDelay == 0, "short deliveries": f.Visibility < 10*time.Second, "deliveries that cannot be extended": !f.ExtendsVisibility,
		} {
			if is {
				met[kind]++
			}
		}
	}
	for kind, n := range met {
		if n < 15 {
			t.Errorf("%d of 1,000 worlds have %s, want 15 or more", n, kind)
		}
	}
	if len(met) != 16 {
		t.Errorf("got %d kinds, want 16: %v", len(met), met)
	}
}

// The control of the rules about dedup: their worker is wrong about the queue, and about
// nothing else.
func TestAWorkerThatTrustsAQueueIsSafeWhereTheQueueForgetsNothing(t *testing.T) {
	t.Parallel()
	twin, err := MutantOf("dedup-window")
	if err != nil {
		t.Fatal(err)
	}
	twin.World = onQueue(func(f *queue.Features) { f.DedupWindow = 1000 * time.Hour })
	if seed, v := firstHarm(t, twin, 300); v != nil {
		t.Errorf("seed %d: %v", seed, v)
	}
}
