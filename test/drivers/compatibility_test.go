package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// recordedShop is a service whose database is recorded at each release, and opened by all later code.
// Add to it, but change nothing that an earlier database contains.
type recordedShop struct {
	*testing.T
	clock  *clocktest.Clock
	client *retryproof.Client[*sql.Tx]
	charge *retryproof.Runner[*sql.Tx, purchase, string, string]
	orders http.Handler

	// providerKeys are the keys that the provider has received, by purchase.
	providerKeys map[string]string

	// respond, if set, decides the result of a call, a Commit or a subscriber.
	respond func(step string) error
	effects []string
}

type purchase struct {
	Name  string   `json:"name"`
	Cents int64    `json:"cents"`
	Items []string `json:"items"`
}

var (
	firstRequestAt = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	recordedAt     = firstRequestAt.AddDate(0, 4, 0)
)

var errDeclined = &retryproof.Failure{Code: "card_declined", Message: "declined"}

func scopeOf(name string) retrytype.Scope {
	return retrytype.Scope{Caller: "ann", Key: retrytype.Key(name)}
}

func purchaseOf(name string) purchase { return purchase{name, 300, []string{"tea", "ü"}} }

// outcomeOf is the provider's record of a purchase that it has received.
func outcomeOf(in purchase) (string, error) {
	if in.Name == "declined" {
		return "", errDeclined
	}
	return "ch_" + in.Name, nil
}

func newRecordedShop(t *testing.T, db store.Transactor[*sql.Tx], now time.Time, providerKeys map[string]string) *recordedShop {
	r := &recordedShop{T: t, clock: clocktest.New(now), providerKeys: providerKeys}

	var err error
	r.client, err = retryproof.New(db, retryproof.Config{Service: "shop", Clock: r.clock, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)

	r.charge, err = retryproof.Define(r.client, "charge", retryproof.Operation[*sql.Tx, purchase, string, string]{
		Repeat: retryproof.Within(23 * time.Hour),
		Call: func(_ context.Context, key string, in purchase) (string, error) {
			if earlier, known := providerKeys[in.Name]; known {
				r.want("provider key of "+in.Name, key, earlier)
				return outcomeOf(in)
			}
			providerKeys[in.Name] = key
			return "ch_" + in.Name, r.effect("call " + in.Name)
		},
		Lookup: func(_ context.Context, key string, in purchase) (string, error) {
			if providerKeys[in.Name] != key {
				return "", errors.New("no such charge")
			}
			return outcomeOf(in)
		},
		Commit: func(_ context.Context, _ *sql.Tx, in purchase, charge string) (string, error) {
			r.want("input", fmt.Sprint(in), fmt.Sprint(purchaseOf(in.Name)))
			return "paid " + charge, r.effect("commit " + in.Name)
		},
	})
	must(t, err)

	must(t, r.client.Subscribe("shipping", func(_ context.Context, _ *sql.Tx, m retryproof.Message) error {
		r.want("message", m.Type+string(m.Body)+m.Headers["tenant"], "placed"+m.ID+"a")
		return r.effect("handle " + m.ID)
	}))

	keys := idempotency.New(r.client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	r.orders = keys.Tx(func(w http.ResponseWriter, _ *http.Request, _ *sql.Tx) error {
		w.Header().Set("Location", "/orders/7")
		w.WriteHeader(http.StatusCreated)
		fmt.Fprint(w, "order 7")
		return r.effect("order")
	})
	return r
}

func (r *recordedShop) effect(step string) error {
	if r.effects = append(r.effects, step); r.respond != nil {
		return r.respond(step)
	}
	return nil
}

func (r *recordedShop) want(what string, got, want any) {
	r.Helper()
	if got != want {
		r.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// do returns the result of a charge, or the code of its error.
func (r *recordedShop) do(name string, in purchase) string {
	out, err := r.charge.Do(r.Context(), scopeOf(name), in)
	if failure, ok := errors.AsType[*retryproof.Failure](err); ok {
		return failure.Code
	}
	return cmp.Or(out, string(retrytype.CodeOf(err)))
}

func (r *recordedShop) once(in purchase) string {
	scope := retrytype.Scope{Endpoint: "invoice", Caller: "ann", Key: "once"}
	out, err := retryproof.Once(r.Context(), r.client, scope, in, func(context.Context, *sql.Tx) (string, error) {
		return "invoice 9", r.effect("invoice")
	})
	return cmp.Or(out, string(retrytype.CodeOf(err)))
}

func (r *recordedShop) post(key, contentType, body string) string {
	request, w := httptest.NewRequest(http.MethodPost, "/orders?gift=1", strings.NewReader(body)), httptest.NewRecorder()
	request.Header.Set("Idempotency-Key", key)
	request.Header.Set("Content-Type", contentType)
	r.orders.ServeHTTP(w, request)
	return fmt.Sprintf("%d %s %.7s", w.Code, w.Header().Get("Location"), w.Body)
}

func (r *recordedShop) publish(client *retryproof.Client[*sql.Tx], id string) {
	must(r, client.Transact(r.Context(), func(ctx context.Context, tx *sql.Tx) error {
		return client.Publish(ctx, tx, retryproof.Event{ID: id, Type: "placed", Group: id, Body: []byte(id), Headers: map[string]string{"tenant": "a"}})
	}))
}

// work runs the tasks whose names have the prefix, often enough for each to see the others' results.
func (r *recordedShop) work(client *retryproof.Client[*sql.Tx], prefix string) {
	for range 4 {
		for _, task := range extend.Tasks(client) {
			if strings.HasPrefix(task.Name, prefix) {
				_, _ = task.RunOnce(r.Context()) // some are meant to fail
			}
		}
	}
}

type rejectingBroker struct{}

func (rejectingBroker) Send(context.Context, ...queue.Message) error {
	return retrytype.Reject(retrytype.CodePermanent, "too large", nil)
}

// populate leaves a record of every kind in every state, and calls dump while the last call is in flight.
func (r *recordedShop) populate(dump func()) {
	ctx := r.Context()
	r.respond = func(step string) error {
		switch step {
		case "call declined":
			return errDeclined
		case "call unknown", "commit replied":
			return errors.New("connection lost")
		case "handle dead":
			return retrytype.Reject(retrytype.CodePermanent, "malformed", nil)
		case "handle failing":
			return errors.New("try again")
		case "call pending":
			dump()
		}
		return nil
	}

	r.do("expired", purchaseOf("expired"))
	r.clock.Advance(recordedAt.Sub(firstRequestAt))
	r.work(r.client, "")

	for _, id := range []string{"handled", "dead", "failing"} {
		r.publish(r.client, id)
	}
	r.work(r.client, "")

	other, err := retryproof.New(r.client.DB(), retryproof.Config{Service: "shop", Clock: r.clock, Queue: rejectingBroker{}})
	must(r, err)
	r.publish(other, "unsendable")
	r.work(other, "relay")
	r.publish(r.client, "queued")
	r.work(r.client, "relay")
	r.publish(r.client, "unsent")

	r.once(purchaseOf("once"))
	r.post("json", "application/json", `{"item":"tea","cents":300}`)
	r.post("form", "application/x-www-form-urlencoded", "item=tea&cents=300")

	for _, name := range []string{"scheduled", "canceled"} {
		must(r, r.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
			_, err := r.charge.Start(ctx, tx, scopeOf(name), purchaseOf(name), retryproof.At(recordedAt.Add(2*time.Hour)))
			return err
		}))
	}
	must(r, r.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error { return r.charge.Cancel(ctx, tx, scopeOf("canceled")) }))
	_, _, _ = r.charge.Void(ctx, scopeOf("voided")) // it reports the new state as an error

	for _, name := range []string{"succeeded", "declined", "unknown", "replied"} {
		r.do(name, purchaseOf(name))
	}
	_, err = r.charge.Report(ctx, r.charge.ID(scopeOf("declined")), retryproof.Report[string]{Source: "webhook", Reply: "ch_late"})
	must(r, err)
	r.do("pending", purchaseOf("pending"))
}

// check verifies the outcome of everything that populate left.
func (r *recordedShop) check() {
	ctx := r.Context()
	for name, state := range map[string]retrytype.State{
		"expired": "SUCCEEDED", "succeeded": "SUCCEEDED", "declined": "FAILED", "voided": "VOID", "canceled": "VOID",
		"unknown": "UNKNOWN", "replied": "UNKNOWN", "pending": "PENDING", "scheduled": "SCHEDULED",
	} {
		record, err := r.charge.Get(ctx, r.charge.ID(scopeOf(name)))
		must(r, err)
		r.want("state of "+name, record.State, state)
	}
	stats, err := admin.New(r.client).Stats(ctx)
	must(r, err)
	r.want("stats", fmt.Sprint(stats.OutboxEvents, stats.ConsumerLag, stats.OutboxDeadLetters, stats.InboxDeadLetters, stats.Conflicts), "1 2 1 1 1")

	r.want("Once", r.once(purchaseOf("once")), "invoice 9")
	r.want("Once with another input", r.once(purchaseOf("other")), "key-reused")
	r.want("JSON", r.post("json", "application/json", `{"cents":300, "item":"tea"}`), "201 /orders/7 order 7")
	r.want("form", r.post("form", "application/x-www-form-urlencoded", "cents=300&item=tea"), "201 /orders/7 order 7")
	r.want("another body", r.post("json", "application/json", `{"cents":301,"item":"tea"}`)[:3], "422")

	r.publish(r.client, "handled")
	for _, subscription := range []string{"", "shipping"} {
		letters, err := unwrap.Control(r.client).DeadLetters(ctx, subscription, nil, 10)
		must(r, err)
		must(r, unwrap.Control(r.client).Redrive(ctx, subscription, letters[0].ID, false))
	}
	for range 3 {
		r.work(r.client, "")
		r.clock.Advance(time.Hour)
	}

	for name, want := range map[string]string{"expired": "result-expired", "declined": "card_declined", "voided": "void", "canceled": "void"} {
		r.want(name, r.do(name, purchaseOf(name)), want)
	}
	for _, name := range []string{"succeeded", "unknown", "replied", "pending", "scheduled"} {
		r.want(name, r.do(name, purchaseOf(name)), "paid ch_"+name)
	}
	for _, name := range []string{"expired", "succeeded"} {
		r.want(name+" with another input", r.do(name, purchaseOf("other")), "key-reused")
	}

	slices.Sort(r.effects)
	r.want("effects", strings.Join(r.effects, ", "), "call scheduled, commit pending, commit replied, commit scheduled, commit unknown, "+
		"handle dead, handle failing, handle queued, handle unsendable, handle unsent")
}
