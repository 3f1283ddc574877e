package serve

import (
	"context"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// gauge registers a gauge that is read on every scrape.
func gauge[T any](m *promMetrics, name string, read func(context.Context) (T, error), value func(T) float64) {
	m.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: metricHelp[name]}, func() float64 {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		got, err := read(ctx)
		if err != nil {
			return math.NaN() // 0 would look healthy
		}
		return value(got)
	}))
}

// watchStore registers gauges for the size and age of the backlogs in the database.
func watchStore(m *promMetrics, client *retryproof.Client[*store.Tx], db store.DB) {
	age := func(at time.Time) float64 {
		if at.IsZero() {
			return 0
		}
		return max(0, client.Config().Clock.Now().Sub(at).Seconds())
	}

	type stats = retryproof.Stats
	gauge(m, "retryproof_outbox_waiting", client.Stats,
		func(s stats) float64 { return float64(s.OutboxEvents) })
	gauge(m, "retryproof_outbox_oldest_event_age_seconds", client.Stats,
		func(s stats) float64 { return age(s.OldestEventAt) })
	gauge(m, "retryproof_outbox_dead_letters", client.Stats,
		func(s stats) float64 { return float64(s.OutboxDeadLetters) })
	gauge(m, "retryproof_inbox_dead_letters", client.Stats,
		func(s stats) float64 { return float64(s.InboxDeadLetters) })
	gauge(m, "retryproof_conflicts", client.Stats,
		func(s stats) float64 { return float64(s.Conflicts) })

	gauge(m, "retryproof_totals_lag_seconds", ledger.NewFeed(db).Waiting, age)
	checkpoint := func(ctx context.Context) (stream.Checkpoint, error) { return stream.Last(ctx, db, payments.TotalsJob) }
	gauge(m, "retryproof_totals_checkpoint_age_seconds", checkpoint,
		func(c stream.Checkpoint) float64 { return age(c.SavedAt) })
}

// watchQueue registers queue size gauges if the driver supports them.
func watchQueue(m *promMetrics, q open.OpenedQueue) {
	if q.Stored != nil {
		gauge(m, "retryproof_queue_messages", q.Stored,
			func(s open.QueueSize) float64 { return float64(s.Messages) })
		gauge(m, "retryproof_queue_bytes", q.Stored, func(s open.QueueSize) float64 { return float64(s.Bytes) })
	}
}

// watchConsumer registers the consumer lag gauge.
func watchConsumer(m *promMetrics, system *payments.System) {
	lag := func(context.Context) (time.Duration, error) { return system.ConsumerLag(), nil }
	gauge(m, "retryproof_consumer_lag_seconds", lag, time.Duration.Seconds)
}
