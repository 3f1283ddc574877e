package sim

import (
	"slices"
	"time"

	"github.com/retryproof/retryproof/store"
)

// IDRetention is how long the daily totals job keeps an event ID for deduplication under the
// "event-time-expiry" mutant. It is measured in processing time, not event time.
const IDRetention = 2 * time.Hour

// crashingTotals returns a [Mutant.Plan] function that injects the faults configured in t into the
// daily totals job and makes process crashes frequent.
func crashingTotals(t Totals) func(*Plan) {
	return func(p *Plan) {
		p.Totals, p.Regions = t, nil
		p.Chaos.Crash = max(p.Chaos.Crash, 0.03)
		p.HealFor += 2 * t.Downtime
	}
}

// lateOrders changes the plan so that each buyer's last order waits until the daily totals job has
// expired the IDs with which it deduplicates the earlier payments. Those payments are then
// redelivered to the job.
func lateOrders(p *Plan) {
	p.Totals, p.Regions = Totals{Redeliver: true, LateOrders: true}, nil
	p.IntentsEach = max(p.IntentsEach, 2)
}

// skipFlush injects a deliberate bug: it makes the daily totals job, when it restarts, overlook the
// totals that it wrote after its last checkpoint, so it fails to roll them back.
func skipFlush(func() time.Time) RowFilter {
	return RowFilter{List: func(l store.List, rows []store.Row) []store.Row {
		// The job finds the totals to roll back through the index "tags".
		if l.Index == "tags" {
			return nil
		}
		return rows
	}}
}

// tagByCompletion injects a deliberate bug into the daily totals job. The job tags each total with a
// checkpoint number, by which a restart finds the totals to roll back. This filter lowers the tag to
// the last checkpoint known to be complete, so the restart misses some totals. That checkpoint is one
// behind, because a checkpoint counts as complete only once the next one starts.
func tagByCompletion(func() time.Time) RowFilter {
	var last, complete int64
	return RowFilter{Write: func(_ string, writes []store.Write) []store.Write {
		for i, w := range writes {
			table := w.Key.Table
			tag := slices.IndexFunc(table.Columns, func(c store.Column) bool { return c.Name == "tag" })
			switch {
			case tag < 0 || w.Row == nil: // an untagged table, or a deletion
			case table != checkpointsTable:
				writes[i].Row = withColumn(table, w.Row, "tag", store.N(min(w.Row[tag].Int, complete)))
			case w.Row[tag].Int != last: // a new checkpoint starts
				last, complete = w.Row[tag].Int, last
			}
		}
		return writes
	}}
}

// deduplicateInCache injects a deliberate bug for the simulator to detect: the job that sums daily
// totals skips every ledger posting that it has read before. When the job restarts after a crash
// and rolls the totals back to its last checkpoint, the later postings are then never added again.
func deduplicateInCache(func() time.Time) RowFilter {
	seen := map[store.Key]bool{}
	return RowFilter{List: func(l store.List, rows []store.Row) []store.Row {
		if l.Table != changesTable {
			return rows
		}
		return slices.DeleteFunc(rows, func(row store.Row) bool {
			key := l.Table.Of(row)
			duplicate := seen[key]
			seen[key] = true
			return duplicate
		})
	}}
}

// resetWatermark injects a deliberate bug: it makes the daily totals job read each checkpoint's
// event-time watermark as zero, so after a restart it does not recognize old events as late.
func resetWatermark(func() time.Time) RowFilter {
	return RowFilter{Read: func(_ string, key store.Key, row store.Row) store.Row {
		if key.Table != checkpointsTable || row == nil {
			return row
		}
		return withColumn(key.Table, row, "watermark", store.N(0))
	}}
}

// expireByProcessingTime injects a deliberate bug: it hides the event IDs that the daily totals job
// stores for deduplication, once IDRetention has passed since they were written.
func expireByProcessingTime(now func() time.Time) RowFilter {
	writtenAt := map[store.Key]time.Time{}
	return RowFilter{
		Write: eachWrite(streamIDsTable, func(_ string, w *store.Write) {
			writtenAt[w.Key] = now()
		}),
		List: func(l store.List, rows []store.Row) []store.Row {
			return slices.DeleteFunc(rows, func(row store.Row) bool {
				return l.Table == streamIDsTable && now().Sub(writtenAt[l.Table.Of(row)]) > IDRetention
			})
		},
	}
}
