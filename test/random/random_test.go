package random

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var (
	seedFlag    = flag.Uint64("seed", 1, "the first seed")
	seedsFlag   = flag.Int("seeds", 0, "the number of seeds; by default, few enough for every test run")
	withFlag    = flag.String("with", "", "comma-separated features to add to every seed")
	withoutFlag = flag.String("without", "", "comma-separated features to remove from every seed")
	strictFlag  = flag.Bool("strict", false, "also fail on the expected failures")
	stopFlag    = flag.Int64("stop", 3, "stop after this many seeds have failed")
	hangFlag    = flag.Duration("hang", 5*time.Minute, "the real time after which a seed in virtual time has hung")
	outFlag     = flag.String("out", filepath.Join(os.TempDir(), "retryproof-random"), "the folder for histories")
)

func TestContract_HoldsInVirtualTime(t *testing.T) {
	t.Parallel()
	seeds := 200
	if testing.Short() {
		seeds = 30
	}

	runSeeds(t, seeds, runtime.GOMAXPROCS(0), func(t *testing.T, seed uint64) (w *world) {
		// Virtual time stands still while a goroutine spins, so only real time can tell.
		watchdog := time.AfterFunc(*hangFlag, func() {
			debug.SetTraceback("all")
			panic(fmt.Sprint("seed ", seed, " does not end"))
		})
		defer watchdog.Stop()

		synctest.Test(t, func(*testing.T) {
			w = newWorld(seed, nil)
			w.run()
		})
		return w
	})
}

// runSeeds runs seeds on several goroutines, and reports their violations.
func runSeeds(t *testing.T, seeds, concurrency int, run func(*testing.T, uint64) *world) {
	for _, name := range featuresIn(*withFlag + "," + *withoutFlag) {
		if !slices.Contains(allFeatures, name) {
			t.Fatalf("no feature is named %q; use any of %v", name, allFeatures)
		}
	}

	var failures atomic.Int64
	var mu sync.Mutex
	expected := map[string]int{}
	excused := map[excuse]int{}
	var jobs int
	var running sync.WaitGroup
	turns := make(chan struct{}, concurrency)

	for i := 0; i < cmp.Or(*seedsFlag, seeds) && failures.Load() < *stopFlag; i++ {
		seed := *seedFlag + uint64(i)
		turns <- struct{}{}
		running.Go(func() {
			defer func() { <-turns }()

			var w *world
			t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { w = run(t, seed) })
			if w == nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			jobs += len(w.workload())
			for used := range w.excused {
				excused[used.reason]++
			}
			for _, v := range w.violations {
				if v.expected == nil || *strictFlag {
					failures.Add(1)
					report(t, v)
					return
				}
				expected[v.expected.defect]++
			}
		})
	}
	running.Wait()
	if failures.Load() >= *stopFlag {
		t.Logf("stopped after %d failed seeds; raise -stop to go on", failures.Load())
	}

	for _, reason := range excuses {
		t.Logf("excused, %d of %d jobs: %s", excused[reason], jobs, reason)
	}
	for _, defect := range slices.Sorted(maps.Keys(expected)) {
		t.Logf("expected failure, %d times: %s", expected[defect], defect)
	}
}

// report saves the history of a violation, because goroutines may be scheduled differently when its
// seed runs again.
func report(t *testing.T, v violation) {
	seed := v.world.seed
	path := filepath.Join(*outFlag, fmt.Sprintf("%s-%d.txt", filepath.Base(t.Name()), seed))
	check(os.MkdirAll(*outFlag, 0o750))
	check(os.WriteFile(path, []byte(v.shortHistory()), 0o600))

	rerun := fmt.Sprintf("go test ./test/random -run %s -count 5 -seed %d -seeds 1", t.Name(), seed)
	flag.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"with", "without", "strict"}, f.Name) {
			rerun += fmt.Sprintf(" -%s=%s", f.Name, f.Value)
		}
	})
	t.Errorf("seed %d, %s: %s (%s) %s\nhistory: %s\nrerun: %s", seed, v.rule, v.Job, v.api, v.text, path, rerun)
}
