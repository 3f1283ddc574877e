package serve

import (
	"net/http"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// promMetrics is payments.Metrics on a Prometheus registry. Counters are made when
// they are first counted; the set of names and labels is the program's own.
type promMetrics struct {
	registry *prometheus.Registry
	mu       sync.Mutex
	counters map[string]*prometheus.CounterVec
}

func newPromMetrics() *promMetrics {
	m := &promMetrics{registry: prometheus.NewRegistry(), counters: map[string]*prometheus.CounterVec{}}
	m.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	for _, name := range fromZero { // an increase from nothing to 1 is none to Prometheus
		m.Add(name, 0)
	}
	return m
}

// fromZero are counters without labels, of which the first count must be seen.
var fromZero = []string{"retryproof_unknown_alerts_total", "retryproof_psp_conflicts_total", "retryproof_duplicate_orders_total", "retryproof_unauthorized_total"}

// Add counts n; labels are pairs of name and value.
func (m *promMetrics) Add(name string, n float64, labels ...string) {
	names, values := make([]string, 0, len(labels)/2), make([]string, 0, len(labels)/2)
	for i := 0; i+1 < len(labels); i += 2 {
		names, values = append(names, labels[i]), append(values, labels[i+1])
	}
	m.counter(name, names).WithLabelValues(values...).Add(n)
}

func (m *promMetrics) counter(name string, labels []string) *prometheus.CounterVec {
	m.mu.Lock()
	defer m.mu.Unlock()
	c, ok := m.counters[name]
	if !ok {
		c = prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: metricHelp[name]}, labels)
		m.registry.MustRegister(c)
		m.counters[name] = c
	}
	return c
}

func (m *promMetrics) handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{Registry: m.registry})
}

// metricHelp says what each metric counts; a test compares it with the names in use.
var metricHelp = map[string]string{
	"retryproof_arrivals_total":                  "What became of arrival stamps: used, or why they were not.",
	"retryproof_duplicate_orders_total":          "Orders that were paid twice under two keys; a person must look.",
	"retryproof_payments_total":                  "What requests met: first, replay, not_final, in_progress, mismatch, void, voided, takeover, abandon, fenced, lost_commit, unknown, released, settled, too_late.",
	"retryproof_inbox_dead_letters":              "Messages that workers have parked for a person.",
	"retryproof_inbox_messages_total":            "What workers did with messages: applied, repeat, failed, parked, and late: its delivery had ended before it could be deleted.",
	"retryproof_notifications_total":             "What became of notifications: sent, skipped (sent before, or left until it is due), failed, and rejected: not tried any more.",
	"retryproof_order_window_total":              "What the window of orders did with payments: entered, rejected, and failed_open: it could not be asked, and they went on.",
	"retryproof_outbox_oldest_event_age_seconds": "Age of the oldest event that waits: how long a failing one may have held back its group; 0 when none waits.",
	"retryproof_outbox_dead_letters":             "Events that relays have parked for a person.",
	"retryproof_outbox_events_total":             "What relays did with events: sent, failed, parked, fenced.",
	"retryproof_outbox_waiting":                  "Events that are stored and not yet confirmed by the queue.",
	"retryproof_psp_conflicts_total":             "Charges that do not match their payment; a person must look.",
	"retryproof_queue_bytes":                     "Size of what the queue stores.",
	"retryproof_queue_messages":                  "Messages that the queue stores: unacked ones, and acked ones inside its dedup window.",
	"retryproof_redrives_total":                  "Events and messages that a person put back.",
	"retryproof_replayed_events_total":           "Events of settled payments that had never been applied, found a while later: the queue has lost them.",
	"retryproof_refund_recovery_total":           "What the resolver did about refunds: asked, settled, still_unknown, overtaken, decided.",
	"retryproof_refunds_total":                   "What requests for refunds met, as in retryproof_payments_total.",
	"retryproof_payment_recovery_total":          "What the resolver did about payments: asked, settled, still_unknown, overtaken, decided.",
	"retryproof_totals_checkpoint_age_seconds":   "Age of the last checkpoint of the merchants' totals. It grows while nobody pays.",
	"retryproof_totals_differences_total":        "Daily totals that were not what the ledger has, and were corrected where serve computes them.",
	"retryproof_totals_events_total":             "Postings that did not simply count: duplicate, and, left to the recount, late, reused and dead_letter.",
	"retryproof_totals_lag_seconds":              "Age of the oldest posting that no checkpoint of the totals has; 0 when there is none.",
	"retryproof_totals_slot_bytes":               "How much of its log PostgreSQL keeps for --totals decoding.",
	"retryproof_unauthorized_total":              "Requests without a token that is known, or with one of another role.",
	"retryproof_unknown_alerts_total":            "Payments and refunds that stay UNKNOWN; a person must look.",
	"retryproof_valkey_errors_total":             "Calls that the server of --keys or --window did not answer, or refused; payments go on without it.",
	"retryproof_manual_resolutions_total":        "What persons decided, by state.",
	"retryproof_webhooks_total":                  "What webhooks did: moves, late, duplicates dropped, refused, unreadable.",
}
