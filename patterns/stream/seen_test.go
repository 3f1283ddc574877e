package stream_test

import (
	"testing"
	"time"
)

// The producer has sent milliseconds as seconds.
func TestJob_AFarFutureEventCountsOnceAcrossARestart(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	for range 2 {
		w.log.events = append(w.log.events, event{ID: "e2", At: time.Unix(1_800_000_000_000, 0), Data: sale{"m1", 10, ""}})
		w.restart()
		w.run(3 * time.Second)
	}
	w.want("m1 2026-12-22 USD 11 2")
}
