package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// These tests run a service as separate web and worker clients, and scrape each through the
// Prometheus exporter. promtool then evaluates the library's alert rules on those samples.

// scrapes is the length of each test in minutes, with one scrape per minute.
const scrapes = 22

// A process is one scrape target.
type process struct {
	target  string // its labels
	client  *retryproof.Client[*store.Tx]
	metrics *Metrics
	stop    func()
	stopped bool
}

// An installation is the service "shop" on one database.
type installation struct {
	*testing.T
	db          slowDB
	web, worker *process
	eventsEvery time.Duration
}

// slowDB calls delay before it handles a message, and can be down.
type slowDB struct {
	store.DB
	delay func()
	down  atomic.Bool
}

func (db *slowDB) Update(ctx context.Context, op store.Op) error {
	if op.Name == "inbox.apply" {
		db.delay()
	}
	return db.DB.Update(ctx, op)
}

func (db *slowDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if db.down.Load() {
		return nil, store.Unavailable(nil)
	}
	return db.DB.List(ctx, l)
}

func (s *installation) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// newInstallation returns a healthy service, whose subscriber is busy at every scrape.
func newInstallation(t *testing.T, namespace string, delay func()) *installation {
	s := &installation{T: t, db: slowDB{DB: memory.New(), delay: delay}, eventsEvery: 20 * time.Second}
	s.web = s.newProcess(namespace, "web")
	s.worker = s.newProcess(namespace, "worker")
	s.subscribe("billing")
	return s
}

func (s *installation) newProcess(namespace, job string) *process {
	config := retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)}
	client, err := retryproof.New(store.Portable(&s.db), config)
	s.must(err)

	// The Prometheus Operator sets the label "service" to the name of a Kubernetes Service.
	target := fmt.Sprintf(`job=%q,service=%[1]q,namespace=%q,instance="%[1]s.%[2]s"`, job, namespace)
	p := &process{target: target, client: client, metrics: NewMetrics(nil)}
	s.must(Instrument(p.metrics, client))
	return p
}

func (s *installation) subscribe(name string) {
	s.must(s.worker.client.Subscribe(name, func(context.Context, *store.Tx, retryproof.Message) error { return nil }))
}

// startRefund starts an operation in the web process, which leaves the call to the worker.
// WorkerIn is the input's type in the worker's release.
func startRefund[WorkerIn, WebIn any](s *installation, input WebIn, call func() error, opts ...retryproof.StartOption) {
	_, err := retryproof.Define(s.worker.client, "refund", retryproof.Operation[*store.Tx, WorkerIn, int, int]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Call:      func(context.Context, string, WorkerIn) (int, error) { return 0, call() },
	})
	s.must(err)
	refund, err := retryproof.Define(s.web.client, "refund", retryproof.Operation[*store.Tx, WebIn, int, int]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Call:      func(context.Context, string, WebIn) (int, error) { return 0, call() },
	})
	s.must(err)

	s.must(s.web.client.Transact(s.Context(), func(ctx context.Context, tx *store.Tx) error {
		_, err := refund.Start(ctx, tx, retryproof.Scope{Caller: "ann", Key: "k"}, input, opts...)
		return err
	}))
}

func (s *installation) pause(queue string) {
	command := admin.Command{Kind: admin.Pause, Targets: []string{queue}, Actor: "olga", Reason: "test"}
	_, err := admin.New(s.worker.client).Submit(s.Context(), command)
	s.must(err)
}

// run starts the worker and the web process's traffic, until the test ends.
func (s *installation) run() {
	ctx, cancel := context.WithCancel(s.Context())
	workerCtx, stopWorker := context.WithCancel(ctx)
	s.worker.stop = stopWorker

	var running sync.WaitGroup
	running.Go(func() { _ = s.worker.client.Run(workerCtx) })
	running.Go(func() {
		for s.eventsEvery > 0 {
			select {
			case <-ctx.Done():
				return
			case <-time.After(s.eventsEvery):
			}
			_ = s.web.client.Transact(ctx, func(ctx context.Context, tx *store.Tx) error { // fails in an outage
				return s.web.client.Publish(ctx, tx, retryproof.Event{Type: "paid", Group: "ann"})
			})
		}
	})
	s.Cleanup(func() {
		cancel()
		running.Wait()
	})
}

// samples holds the values of each series by minute.
type samples map[string]map[int]string

func (all samples) add(series string, minute int, value string) {
	if all[series] == nil {
		all[series] = map[int]string{}
	}
	all[series][minute] = value
}

// scrape adds the metrics of p with its target's labels, and the series "up", as Prometheus does.
func (all samples) scrape(p *process, minute int) {
	if p.stopped {
		all.add("up{"+p.target+"}", minute, "0")
		return
	}
	all.add("up{"+p.target+"}", minute, "1")

	page := httptest.NewRecorder()
	p.metrics.Handler().ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for line := range strings.Lines(page.Body.String()) {
		if !strings.HasPrefix(line, "retryproof_") || strings.Contains(line, "_bucket{") {
			continue
		}
		space := strings.LastIndexByte(line, ' ')
		name, labels, _ := strings.Cut(strings.TrimSuffix(line[:space], "}"), "{")
		all.add(name+"{"+p.target+","+labels+"}", minute, strings.TrimSpace(line[space:]))
	}
}

// inputSeries returns the samples in the notation of promtool.
func (all samples) inputSeries() (input []map[string]string) {
	for series, byMinute := range all {
		values := make([]string, scrapes)
		for minute := range values {
			switch {
			case byMinute[minute] != "":
				values[minute] = byMinute[minute]
			case byMinute[minute-1] != "":
				values[minute] = "stale"
			default:
				values[minute] = "_"
			}
		}
		input = append(input, map[string]string{"series": series, "values": strings.Join(values, " ")})
	}
	return input
}

// wantAlert checks that exactly one alert has fired, that it has this name, and that it is still
// firing at the end. If name is empty, it checks that none has fired.
func wantAlert(t *testing.T, all samples, name string) {
	t.Helper()
	type object = map[string]any
	want := []object{}
	if name != "" {
		want = append(want, object{"labels": "{alertname=" + strconv.Quote(name) + "}", "value": 1})
	}

	var checks []object
	for _, alerts := range []string{`ALERTS{alertstate="firing"}`, `present_over_time(ALERTS{alertstate="firing"}[1h])`} {
		end := strconv.Itoa(scrapes-1) + "m"
		checks = append(checks, object{"expr": "count by (alertname) (" + alerts + ")", "eval_time": end, "exp_samples": want})
	}

	rules, err := filepath.Abs("../../../contrib/otel/monitoring/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(object{
		"rule_files": []string{rules},
		"tests":      []object{{"interval": "1m", "input_series": all.inputSeries(), "promql_expr_test": checks}},
	})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}

	promtool := exec.CommandContext(t.Context(), testservice.Tool(t, "promtool"), "test", "rules", file)
	if out, err := promtool.CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

func TestAlerts_EachProblemOfASplitServiceRaisesOne(t *testing.T) {
	t.Parallel()
	errProvider := errors.New("503")
	type oldOrder struct{ Item string }
	type newOrder struct{ Item, Coupon string }

	for name, test := range map[string]struct {
		want       string
		before     func(*installation) // the worker starts
		idle       time.Duration       // how much later it starts
		after      func(*installation) // the first scrape
		hasStaging bool                // a healthy copy with the same service and job names
	}{
		"healthy": {},
		"scheduled long ago, and fails once": {
			before: func(s *installation) {
				var calls atomic.Int64
				startRefund[int](s, 1, func() error {
					if calls.Add(1) > 1 {
						return nil
					}
					return retryproof.Throttled(18 * time.Minute)
				}, retryproof.At(time.Now().Add(24*time.Hour)))
			},
			idle: 24 * time.Hour,
		},
		"the worker is one field behind": {
			want:   "RetryproofWorkRetrying",
			before: func(s *installation) { startRefund[oldOrder](s, newOrder{Coupon: "free"}, nil) },
		},
		"a refund has no effect": {
			want: "RetryproofWorkRetrying",
			before: func(s *installation) {
				startRefund[int](s, 1, func() error { return retryproof.NoEffect(errProvider) })
			},
		},
		"a refund has an unknown outcome": {
			want:   "RetryproofOutcomeUnknown",
			before: func(s *installation) { startRefund[int](s, 1, func() error { return errProvider }) },
		},
		"one of two subscriptions is paused": {
			want:       "RetryproofConsumerStalled",
			before:     func(s *installation) { s.subscribe("audit") },
			after:      func(s *installation) { s.pause("subscription/audit") },
			hasStaging: true,
		},
		"a subscriber is too slow": {
			want:   "RetryproofConsumerLag",
			before: func(s *installation) { s.eventsEvery = 2 * time.Second },
		},
		"the database is down": {
			want:  "RetryproofDown",
			after: func(s *installation) { s.db.down.Store(true) },
		},
		"an idle worker is down": {
			want:   "RetryproofDown",
			before: func(s *installation) { s.eventsEvery = 0 },
			after: func(s *installation) {
				s.worker.stop()
				s.worker.stopped = true
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			all := samples{}
			synctest.Test(t, func(t *testing.T) {
				delay := func() { time.Sleep(8 * time.Second) }
				production := newInstallation(t, "production", delay)
				if test.before != nil {
					test.before(production)
				}
				time.Sleep(test.idle)
				production.run()
				targets := []*process{production.web, production.worker}

				if test.hasStaging {
					staging := newInstallation(t, "staging", delay)
					staging.subscribe("audit")
					staging.run()
					targets = append(targets, staging.web, staging.worker)
				}

				time.Sleep(5 * time.Second) // so that each scrape finds a message in progress
				for minute := range scrapes {
					for _, p := range targets {
						all.scrape(p, minute)
					}
					if minute == 0 && test.after != nil {
						test.after(production)
					}
					time.Sleep(time.Minute)
				}
			})
			wantAlert(t, all, test.want)
		})
	}
}
