package random

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A failure can be reproduced only if its seed submits the same jobs again, however goroutines are scheduled.
func TestSeed_FixesItsWorkload(t *testing.T) {
	t.Parallel()
	run := func() (jobs []string) {
		synctest.Test(t, func(*testing.T) {
			features := plan{viaDo: true, viaStart: true, backlog: true, doubleTaps: true, kills: true, replicas: true}
			w := newWorldOf(features, 1, nil)
			w.run()

			for _, j := range w.workload() {
				jobs = append(jobs, fmt.Sprint(j.order, j.api, j.scope.Caller, j.scope.Key, j.at.Sub(w.began).Round(time.Microsecond)))
			}
		})
		slices.Sort(jobs)
		return jobs
	}

	if first, second := run(), run(); !slices.Equal(first, second) {
		t.Errorf("one seed has submitted different jobs:\n%v\n%v", first, second)
	}
}

func TestPlan_GivesEveryFeatureWhatItNeeds(t *testing.T) {
	t.Parallel()
	seedsWith := map[feature]int{}
	for seed := range uint64(200) {
		p := drawPlan(seed+1, nil, nil)
		for _, f := range p.only(allFeatures) {
			seedsWith[f]++
			if len(needs[f]) > 0 && !p.has(needs[f]...) {
				t.Errorf("seed %d has %s, but none of %v", seed+1, f, needs[f])
			}
		}
	}

	for _, f := range allFeatures {
		if seedsWith[f] == 0 {
			t.Errorf("none of the default seeds has %s", f)
		}
	}
	if seedsWith[coolingOff] < 50 {
		t.Errorf("only %d of the default seeds have a saga that sleeps", seedsWith[coolingOff])
	}
}
