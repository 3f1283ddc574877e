package main

import (
	"fmt"
	"testing"
)

// analyzeEmptyTables leaves the tables of events with pages but no rows, and analyzes them as autovacuum would.
const analyzeEmptyTables = `DELETE FROM library.inbox;
	ANALYZE library.outbox_events, library.queue_messages, library.inbox`

// BenchmarkAnalyzed compares a burst of events on new tables with one on tables whose statistics show no rows.
func BenchmarkAnalyzed(b *testing.B) {
	burst := throughput(1000)
	afterAnalyze := func(t *trial, publish publishFunc) (float64, error) {
		for _, table := range []string{"outbox_events", "queue_messages"} {
			if err := t.await(fmt.Sprint("SELECT count(*) FROM library.", table), 0); err != nil {
				return 0, err
			}
		}
		if err := t.exec(analyzeEmptyTables); err != nil {
			return 0, err
		}
		return burst(t, publish)
	}

	compare(b, []string{"events/s"},
		entry{"new", eventWorkload(viaDatabase, retryproofPipeline, true, burst)},
		entry{"analyzed", eventWorkload(viaDatabase, retryproofPipeline, true, afterAnalyze)},
	)
}

// BenchmarkEvents is the scenario postgresql-many without Watermill, which would take most of the time.
func BenchmarkEvents(b *testing.B) {
	compare(b, []string{"events/s"},
		entry{"River", eventWorkload(viaDatabase, riverPipeline, false, throughput(1000))},
		entry{"retryproof", eventWorkload(viaDatabase, retryproofPipeline, true, throughput(1000))},
	)
}
