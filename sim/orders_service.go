package sim

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// orderService is the service in examples/orders, with store tables in place of SQL so that it can
// be simulated. It uses only the library's public API and defaults.
type orderService struct {
	env    Env
	cards  *cardProcessor
	client *retryproof.Client[store.DB]
	email  *retryproof.Runner[store.DB, string, string, string]
}

// journalEntry is a row that records one side effect of the order service. Its ID is random, so
// that no unique constraint hides a duplicate.
type journalEntry struct {
	id      string
	intent  string
	attempt string // ID of the HTTP request attempt that wrote the entry, if any
	money   string // what a top-up booked, such as "3000 JPY"
	shipped bool   // whether the entry records a shipment, made on receiving an order's event
}

var journal = store.NewTable("journal", func(e *journalEntry, c *store.Columns) {
	store.Text(c, "id", &e.id)
	c.Key()
	store.Text(c, "intent", &e.intent)
	store.Text(c, "attempt", &e.attempt)
	store.Text(c, "money", &e.money)
	c.Bool("shipped", &e.shipped)
})

// journalHead is the single row that counts the order service's journal entries. Every write
// updates it, so that concurrent transactions conflict.
type journalHead struct {
	id      string
	entries int
}

var journalHeads = store.NewTable("journal_heads", func(h *journalHead, c *store.Columns) {
	store.Text(c, "id", &h.id)
	c.Key()
	c.Changes()
	store.Int(c, "entries", &h.entries)
})

// headerOutcome is the response header in which a failed webhook handler tells the simulation's
// auditor whether it may have taken effect. Its value is the retrytype.Outcome of the error.
const headerOutcome = "Outcome"

func newOrderService(env Env, cards *cardProcessor, version release) (http.Handler, error) {
	client, err := retryproof.New(env.DB, retryproof.Config{
		Service:  WorkloadOrders,
		Queue:    env.Queue,
		Observer: cards.audit,
		Logger:   silent,
		Clock:    env.Clock,
		Rand:     env.Rand,
	})
	if err != nil {
		return nil, err
	}
	s := &orderService{env: env, cards: cards, client: client}

	keys := idempotency.New(client, idempotency.Config{Caller: orderCaller})
	topUps, err := version(s, keys)
	if err != nil {
		return nil, err
	}

	// The mail server does not deduplicate.
	s.email, err = retryproof.Define(client, "email", retryproof.Operation[store.DB, string, string, string]{
		Call: func(ctx context.Context, _, intent string) (string, error) {
			return s.external(ctx, "mail send", func() error {
				cards.audit.byName[intent].emails++
				return nil
			})
		},
	})
	if err != nil {
		return nil, err
	}

	if err := client.Subscribe("shipping", s.ship); err != nil {
		return nil, err
	}
	for _, task := range client.Tasks() {
		if task.Name == "admin" || task.Name == "subscriptions" {
			continue // the workload has no operator
		}
		env.Poll(max(task.Interval, time.Second), task.RunOnce) // idle polls dominate a run's cost
	}

	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(s.changeOrder(http.StatusCreated)))
	mux.Handle("POST /checkout", keys.Tx(s.changeOrder(http.StatusSeeOther)))
	mux.Handle("PUT /orders/{id}", keys.Tx(s.changeOrder(http.StatusOK)))
	mux.Handle("DELETE /orders/{id}", keys.Tx(s.changeOrder(http.StatusOK)))
	mux.Handle("POST /webhooks/deposits", webhook(s.deposit))
	mux.Handle("POST /webhooks/disputes", webhook(s.dispute))
	mux.Handle("POST /top-ups", topUps)
	return mux, nil
}

func orderCaller(r *http.Request) (string, error) { return r.Header.Get("Authorization"), nil }

func entryFor(r *http.Request) journalEntry {
	return journalEntry{intent: r.URL.Query().Get("intent"), attempt: r.Header.Get(headerAttempt)}
}

// external makes call, a request to the card processor, over the simulated network.
func (s *orderService) external(ctx context.Context, name string, call func() error) (string, error) {
	err := s.env.External(ctx, name, call)
	declined := retrytype.CodeOf(err) == retrytype.CodeFailed
	if retrytype.OutcomeOf(err) == retrytype.NotDone && !declined { // the connection was refused
		err = retryproof.NoEffect(err)
	}
	return "charged", err
}

// write inserts a row that records one side effect of the service, and returns the row's random ID.
func (s *orderService) write(ctx context.Context, tx store.DB, entry journalEntry) (string, error) {
	entry.id = fmt.Sprintf("%016x", s.env.Rand.Uint64())

	return entry.id, tx.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		head := journalHeads.Get(tx, store.S("shop"))
		if head == nil {
			head = &journalHead{id: "shop"}
		}
		head.entries++

		journalHeads.Put(tx, head)
		journal.Insert(tx, &entry)
		return nil
	}})
}

// changeOrder returns a handler that, in one transaction, records an order change and publishes an
// "order.changed" event. It responds with the given HTTP status.
func (s *orderService) changeOrder(status int) func(http.ResponseWriter, *http.Request, store.DB) error {
	return func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
		entry := entryFor(r)
		id, err := s.write(r.Context(), tx, entry)
		if err != nil {
			return err
		}

		event := retryproof.Event{Type: "order.changed", Group: r.Method, Body: []byte(entry.intent)}
		if err := s.client.Publish(r.Context(), tx, event); err != nil {
			return err
		}

		w.Header().Set("Location", "/orders/"+id)
		w.WriteHeader(status)
		_, err = w.Write([]byte(id)) //nolint:gosec // no browser reads a simulated response
		return err
	}
}

func (s *orderService) ship(ctx context.Context, tx store.DB, m retryproof.Message) error {
	if _, err := s.write(ctx, tx, journalEntry{intent: string(m.Body), shipped: true}); err != nil {
		return err
	}
	return s.email.Start(ctx, tx, m.Scope(), string(m.Body))
}

func (s *orderService) deposit(r *http.Request) (string, error) {
	entry := entryFor(r)
	scope := retrytype.Scope{Endpoint: "deposit", Caller: "bank", Key: retrytype.Key(entry.intent)}

	apply := func(ctx context.Context, tx store.DB) (string, error) { return s.write(ctx, tx, entry) }
	return retryproof.Once(r.Context(), s.client, scope, entry.intent, apply)
}

// dispute handles a dispute webhook by recording a conflict for an operator to review. It stores
// the HTTP attempt's ID as the conflict's detail, so that the simulation's auditor can tell which
// attempt committed.
func (s *orderService) dispute(r *http.Request) (string, error) {
	entry := entryFor(r)
	_, err := s.client.RecordConflict(r.Context(), retrytype.ID(entry.intent), "bank", entry.attempt)
	return "", err
}

func webhook(apply func(*http.Request) (string, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		result, err := apply(r)
		if err != nil {
			w.Header().Set(headerOutcome, retrytype.OutcomeOf(err).String())
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte(result))
	}
}
