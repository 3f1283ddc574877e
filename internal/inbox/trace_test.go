package inbox

// The files in testdata are the consumer's specification. A trace is a paragraph about one subscription. Its
// plain lines list what happens to it, and the lines that begin with ">" show what the consumer does.
// "deliver a/g@2" is the second delivery of message a in group g. "a fails" sets what a's handler does from
// now on, and "inbox.dead_letter down" what that call to the database does. A round ends with the number of
// messages that it has settled, by an ack or a nack, and the size of the next batch.
//
// [trace.apply] has the other events. After an intended change, rewrite the traces and review the diff:
//
//	go test ./internal/inbox -run Traces -update

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var update = flag.Bool("update", false, "rewrite the results in testdata")

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestTraces_MatchTheConsumer(t *testing.T) {
	t.Parallel()
	for _, path := range must(filepath.Glob("testdata/*.txt")) {
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Parallel()
			var traces []string
			for want := range strings.SplitSeq(strings.TrimSpace(string(must(os.ReadFile(path)))), "\n\n") {
				var got string
				synctest.Test(t, func(t *testing.T) { got = runTrace(t, want) })
				if got != want && !*update {
					t.Errorf("got:\n%s\n\nwant:\n%s", got, want)
				}
				traces = append(traces, got)
			}
			if *update {
				must(0, os.WriteFile(path, []byte(strings.Join(traces, "\n\n")+"\n"), 0o600))
			}
		})
	}
}

// A trace is one subscription in virtual time. It is also its queue, handler, database and log; see fakes_test.go.
type trace struct {
	*testing.T
	store.DB

	source   Source
	features queue.Features
	config   Config
	consumer *Consumer
	running  sync.WaitGroup

	mu       sync.Mutex
	does     map[string]string // what the handler does with a message, or how a call such as "acks" ends
	inbox    map[string]bool   // the IDs of the messages that have been applied
	crashed  bool              // the process has died, so nothing that it does has an effect
	lines    []string
	lastAt   time.Time // of the last line
	lastRows string    // the last line about the stored rows
}

func runTrace(t *testing.T, text string) string {
	tr := &trace{T: t, DB: memory.New(), does: map[string]string{}, inbox: map[string]bool{}}
	defer tr.running.Wait()

	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, ">") {
			continue
		}
		tr.locked(func() { tr.lines = append(tr.lines, line) })
		if strings.HasPrefix(line, "#") {
			continue
		}

		for event := range strings.SplitSeq(line, "; ") {
			verb, argument, _ := strings.Cut(event, " ")
			tr.apply(verb, argument)
		}
	}

	tr.mu.Lock()
	defer tr.mu.Unlock()
	return strings.Join(tr.lines, "\n")
}

func (tr *trace) locked(f func()) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	f()
}

func (tr *trace) apply(verb, argument string) {
	switch verb {
	case "subscribe": // see [trace.subscribe]
		tr.subscribe(strings.Fields(argument))

	case "deliver": // one round on the listed deliveries; see [parseDelivery]
		tr.deliver(argument)

	case "meanwhile": // like deliver, but in another worker, while the trace goes on
		tr.running.Go(func() { tr.deliver(argument) })
		synctest.Wait()

	case "wait":
		sleep(context.Background(), argument)
		synctest.Wait()

	case "pause": // by an operator
		must(0, tr.config.Switch.Scheduler.SetPaused(tr.Context(), "subscription", "ledger", true))

	case "retry", "cancel", "redrive": // an operator's action on a message
		tr.say("%s: %s", verb, describe(tr.operate(verb, parseDelivery(argument).Message)))
		tr.sayRows()

	default: // the name of a message or of a call, and what it does from now on; see fakes_test.go
		tr.locked(func() { tr.does[verb] = argument })
	}
}

// subscribe starts the consumer. The first setting is the kind of queue.
func (tr *trace) subscribe(settings []string) {
	tr.features = queue.Features{Order: queue.FIFO, Visibility: 30 * time.Second, ExtendsVisibility: true, MaxNackDelay: time.Hour}
	tr.config = Config{
		MaxBatch:    1,
		FirstBatch:  8,
		Concurrency: 4,
		Policy:      new(poison.Policy),
		Switch:      &scheduler.PauseSwitch{Scheduler: &scheduler.Scheduler{DB: tr.DB, Clock: clock.System()}, Kind: "subscription", Name: "ledger"},
		Ignored:     tr.ignored,
		ReportLoss:  tr.reportLoss,
		Clock:       clock.System(),
		Logger:      slog.New(traceLog{tr}),
		Observe:     tr.observe,
	}

	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		n, _ := strconv.Atoi(value)
		switch name {
		case "broker":
			tr.source = FromBroker(fakeBroker{fakeQueue{tr}})
		case "database", "shard":
			tr.source = FromDatabase(fakeLocalQueue{fakeQueue{tr}, name == "shard"})
		case "unordered":
			tr.features.Order = queue.Unordered
		case "no-delays":
			tr.features.MaxNackDelay = 0
		case "no-extension":
			tr.features.ExtendsVisibility = false
		case "batch": // SubscriptionConfig.BatchSize with Subscribe
			tr.config.MaxBatch = n
		case "together": // the same with SubscribeBatch
			tr.config.MaxBatch, tr.config.Together = n, true
		case "first":
			tr.config.FirstBatch = n
		case "workers":
			tr.config.Concurrency = n
		case "attempts":
			tr.config.Policy.MaxAttempts = n
		case "timeout":
			tr.config.Timeout = must(time.ParseDuration(value))
		default:
			tr.Fatalf("unknown setting %s", setting)
		}
	}
	tr.start()
}

func (tr *trace) start() {
	var err error
	tr.consumer, err = New(tr.features, Records{DB: faultyDB{tr.DB, tr}, Service: "shop", Subscription: "ledger"}, tr.handle, tr.config)
	if err != nil {
		tr.say("rejected: %s", describe(err))
	}
}

// parseDelivery reads "ID/GROUP@ATTEMPT", of which only the ID is required. An ID that begins with "big" has
// a body of 1.5 MiB, and "loss" is a broker's report of lost messages.
func parseDelivery(text string) queue.Delivery {
	text, attempt, redelivered := strings.Cut(text, "@")
	id, group, grouped := strings.Cut(text, "/")
	if !grouped {
		group = id
	}

	d := queue.Delivery{Message: queue.Message{ID: id, Group: group}, Receipt: id, Attempt: 1}
	if redelivered {
		d.Attempt = must(strconv.Atoi(attempt))
	}
	if strings.HasPrefix(id, "big") {
		d.Body = make([]byte, 3<<19)
	}
	if id == "loss" {
		d.Loss = "the topic was truncated"
	}
	return d
}

type deliveriesKey struct{}

func (tr *trace) deliver(list string) {
	var deliveries []queue.Delivery
	for text := range strings.FieldsSeq(list) {
		deliveries = append(deliveries, parseDelivery(text))
	}

	tr.locked(func() { tr.lastAt = time.Now() })
	step := func(ctx context.Context) (int, error) {
		return tr.consumer.RunOnce(context.WithValue(ctx, deliveriesKey{}, deliveries), tr.source)
	}
	settled, err := worker.Once(tr.Context(), clock.System(), step)

	result := fmt.Sprintf("settled %d, will receive %d", settled, tr.consumer.batchSize())
	if err != nil {
		result += ", error: " + describe(err)
	}
	tr.say("%s", result)

	var crashed bool
	tr.locked(func() { crashed, tr.crashed = tr.crashed, false })
	if crashed {
		tr.start()
	}
	tr.sayRows()
}

func (tr *trace) operate(action string, m queue.Message) error {
	records := tr.consumer.Records()
	work := Work{PauseSwitch: tr.config.Switch, Records: records, Queued: nothingQueued{}}
	switch action {
	case "retry":
		return work.Retry(tr.Context(), records.failureID(m))
	case "cancel":
		return work.Cancel(tr.Context(), records.failureID(m), "olga", "obsolete")
	}
	return tr.consumer.Redrive(tr.Context(), m.ID, false)
}

// say adds a line to the results, after the time since the previous line.
func (tr *trace) say(format string, args ...any) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if tr.crashed {
		return
	}

	line := "> "
	if passed := time.Since(tr.lastAt); passed > 0 && !tr.lastAt.IsZero() {
		line += fmt.Sprintf("(%v later) ", passed)
	}
	tr.lines, tr.lastAt = append(tr.lines, line+fmt.Sprintf(format, args...)), time.Now()
}

// sayRows shows the failure rows and the dead letters, if they have changed.
func (tr *trace) sayRows() {
	var rows []string
	for _, f := range must(failures.Rows(tr.Context(), tr.DB, store.List{Limit: 100})) {
		id, _, _ := strings.Cut(f.id[1:], "~")
		row := fmt.Sprintf("%s tried %d", id, f.Tries)
		if f.Owner != "" {
			row += " and running"
		}
		if f.crashes > 0 {
			row += fmt.Sprintf(" with %d crashes", f.crashes)
		}
		rows = append(rows, row)
	}
	for _, letter := range must(deadLetters.Rows(tr.Context(), tr.DB, store.List{Limit: 100})) {
		rows = append(rows, fmt.Sprintf("%s dead after %d (%s)", letter.Key, letter.Attempts, describe(errors.New(letter.Reason))))
	}
	slices.Sort(rows)

	text, changed := strings.Join(rows, ", "), false
	tr.locked(func() { changed, tr.lastRows = text != tr.lastRows, text })
	if changed && text == "" {
		tr.say("rows: none")
	} else if changed {
		tr.say("rows: %s", text)
	}
}

// describe returns the beginning of each of the errors in err.
func describe(err error) string {
	if err == nil {
		return "ok"
	}
	var parts []string
	for line := range strings.Lines(err.Error()) {
		line = strings.TrimPrefix(strings.TrimSpace(line), "inbox: message ")
		for _, detail := range []string{";", " (", ", at "} {
			line, _, _ = strings.Cut(line, detail)
		}
		parts = append(parts, line)
	}
	return strings.Join(parts, " | ")
}
