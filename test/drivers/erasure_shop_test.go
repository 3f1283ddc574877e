package drivers

import (
	"context"
	"encoding/base64"
	"encoding/json"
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
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/webhook"
)

var personalTables = slices.Concat(retryproof.Tables(), saga.Tables(), notify.Tables())

// personalShop stores a person's data through every feature, as a value of type V. Each value is a
// marker of the form "secret-PERSON-FEATURE".
type personalShop[Tx any, V ~string] struct {
	*testing.T
	clock    *clocktest.Clock
	client   *retryproof.Client[Tx]
	admin    *admin.Admin
	pay      *retryproof.Runner[Tx, V, V, V]
	book     *retryproof.Runner[Tx, V, V, V]
	mail     *retryproof.Job[Tx, V]
	checkout *saga.Saga[Tx, V]
	webhooks *webhook.Publisher[Tx]
	notifier *notify.Notifier[Tx]
	barriers *saga.Participant
	routes   *http.ServeMux

	effects chan string
	fixed   bool // the refund and the subscriber work
}

func newPersonalShop[V ~string, Tx any](t *testing.T, db store.Transactor[Tx]) *personalShop[Tx, V] {
	s := &personalShop[Tx, V]{T: t, clock: clocktest.New(time.Now()), effects: make(chan string, 1000)}
	var err error
	s.client, err = retryproof.New(db, retryproof.Config{
		Service:  "shop",
		KeyStore: memory.New(),
		Clock:    s.clock,
		Logger:   slog.New(slog.DiscardHandler),
	})
	must(t, err)
	s.admin = admin.New(s.client)
	s.barriers, err = saga.NewParticipant(s.client)
	must(t, err)

	s.pay, err = retryproof.Define(s.client, "pay", s.provider("declined"))
	must(t, err)
	forever := s.provider("declined")
	forever.KeepForever = true
	s.book, err = retryproof.Define(s.client, "book", forever)
	must(t, err)

	s.mail, err = retryproof.DefineJob(s.client, "mail", func(_ context.Context, in V) error {
		s.effects <- string(in)
		return nil
	}, retryproof.JobConfig{})
	must(t, err)
	s.checkout, err = saga.Define(s.client, "checkout",
		s.callStep("charge", "declined").Undo(s.callStep("refund", "owed")),
		s.callStep("ship", "owed"),
	)
	must(t, err)

	endpoint := webhook.Endpoint{
		URL:     "https://merchant.example/",
		Secrets: []string{"whsec_" + base64.StdEncoding.EncodeToString(make([]byte, 32))},
	}
	s.webhooks, err = webhook.New(s.client, webhook.Config{
		Endpoint:  func(context.Context, string) (webhook.Endpoint, error) { return endpoint, nil },
		Transport: receivers{},
	})
	must(t, err)
	s.notifier, err = notify.New(s.client, "push", notify.Config{Channels: map[string]notify.Channel{"phone": {Provider: receivers{}}}})
	must(t, err)

	must(t, s.client.Subscribe("orders", s.handle))
	s.addRoutes()
	return s
}

// receivers stands for a webhook endpoint that is gone, and a push service whose receipts quote the text.
type receivers struct{}

func (receivers) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusGone, Body: http.NoBody}, nil
}

func (receivers) Send(_ context.Context, n push.Notification) (push.Receipt, error) {
	return push.Receipt{MessageID: n.Body}, nil
}

func (s *personalShop[Tx, V]) value(person, feature string) V {
	return V("secret-" + person + "-" + feature)
}

func (s *personalShop[Tx, V]) encode(v V) []byte {
	data, err := json.Marshal(v)
	must(s, err)
	return data
}

func (s *personalShop[Tx, V]) body(person, feature string) []byte {
	return s.encode(s.value(person, feature))
}

// provider returns an operation that rejects the inputs with a suffix. Its replies and errors quote the input.
func (s *personalShop[Tx, V]) provider(rejects string) retryproof.Operation[Tx, V, V, V] {
	return retryproof.Operation[Tx, V, V, V]{
		Repeat: retryproof.Never(),
		Call: func(ctx context.Context, key string, in V) (V, error) {
			if strings.HasSuffix(string(in), rejects) && !s.fixed {
				return "", &retryproof.Failure{Code: "rejected", Message: string(s.encode(in))}
			}
			_, err := s.barriers.Do(ctx, key, func(context.Context) ([]byte, error) { return s.encode(in), nil })
			s.effects <- string(in)
			if strings.HasSuffix(string(in), "unknown") {
				return "", fmt.Errorf("no reply about %s", s.encode(in))
			}
			return in, err
		},
	}
}

func (s *personalShop[Tx, V]) callStep(name, rejects string) saga.Step[Tx, V] {
	op := s.provider(rejects)
	return saga.Call(name, saga.Operation[Tx, V, V]{Repeat: op.Repeat, Call: op.Call})
}

func (s *personalShop[Tx, V]) event(person, feature string) retryproof.Event {
	return retryproof.Event{Type: feature, Headers: map[string]string{"person": person}, Body: s.body(person, feature)}
}

// handle starts work two events away from the request. None of it has the person as its own caller.
func (s *personalShop[Tx, V]) handle(ctx context.Context, tx Tx, m retryproof.Message) error {
	person := m.Headers["person"]
	switch {
	case m.Type == "placed":
		confirmed := s.event(person, "confirmed")
		confirmed.Group = "orders"
		return s.client.Publish(ctx, tx, confirmed)
	case m.Type == "confirmed":
		toFriend := notify.Message{Key: notify.Key{To: "friend", EventID: m.ID}, Body: string(s.body(person, "notification"))}
		return errors.Join(
			errOf(s.mail.Start(ctx, tx, s.value(person, "job"), retryproof.OncePer(m.Scope()))),
			errOf(s.checkout.Start(ctx, tx, m.Scope(), s.value(person, "saga"))),
			s.webhooks.Publish(ctx, tx, retryproof.Event{Type: m.Type, Group: "merchant", Body: s.body(person, "webhook")}),
			s.notifier.Add(ctx, tx, toFriend),
		)
	case s.fixed:
		return nil
	case m.Type == "dead":
		return retrytype.Reject(retrytype.CodePermanent, string(m.Body), nil)
	}
	return retrytype.Reject(retrytype.CodeUnavailable, string(m.Body), nil)
}

func (s *personalShop[Tx, V]) addRoutes() {
	personOf := func(r *http.Request) string { return r.Header.Get("Person") }
	keys := idempotency.New(s.client, idempotency.Config{Caller: func(r *http.Request) (string, error) { return personOf(r), nil }})
	external, err := keys.Middleware("external", idempotency.External{Repeat: retryproof.Never()})
	must(s, err)

	s.routes = http.NewServeMux()
	s.routes.Handle("/tx", keys.Tx(func(w http.ResponseWriter, r *http.Request, tx Tx) error {
		person := personOf(r)
		s.effects <- "route"
		_, _ = w.Write(s.body(person, "route"))
		return s.client.Publish(r.Context(), tx, s.event(person, "placed"), s.event(person, "dead"), s.event(person, "failing"))
	}))
	s.routes.Handle("/middleware", external.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		person := personOf(r)
		s.effects <- "middleware"
		_, _ = s.pay.Do(r.Context(), retrytype.Scope{Key: retrytype.Key(person)}, s.value(person, "nested"))
		_, _ = w.Write(s.body(person, "middleware"))
	})))
}

// request sends all of a person's requests. Calling it again retries them. It ignores their errors,
// because the tests check what is stored and what takes effect.
func (s *personalShop[Tx, V]) request(person string) {
	ctx := s.Context()
	scope := func(key string) retrytype.Scope {
		return retrytype.Scope{Endpoint: "shop", Caller: person, Key: retrytype.Key(key)}
	}

	for _, path := range []string{"/tx", "/middleware"} {
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader(string(s.value(person, "request"))))
		r.Header = http.Header{"Person": {person}, idempotency.HeaderKey: {"k"}}
		s.routes.ServeHTTP(httptest.NewRecorder(), r)
	}
	for _, feature := range []string{"do", "declined", "unknown", "contested"} {
		_, _ = s.pay.Do(ctx, scope(feature), s.value(person, feature))
	}
	_, _ = s.book.Do(ctx, scope("forever"), s.value(person, "forever"))
	_, _ = retryproof.Once(ctx, s.client, scope("once"), s.value(person, "once"), func(context.Context, Tx) (V, error) {
		s.effects <- "once"
		return s.value(person, "once"), nil
	})

	must(s, s.client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		_, _ = s.checkout.Start(ctx, tx, scope("owed"), s.value(person, "owed"))
		_, _ = s.pay.Start(ctx, tx, scope("start"), s.value(person, "start-declined"))
		ctx = retryproof.OnBehalfOf(ctx, person)
		_, err := s.mail.Start(ctx, tx, s.value(person, "behalf"), retryproof.OncePer(retrytype.Scope{Key: retrytype.Key(person)}))
		return err
	}))
}

// serve uses every feature for each person, and leaves some work of each kind unfinished.
func (s *personalShop[Tx, V]) serve(people ...string) {
	ctx := s.Context()
	must(s, s.notifier.Register(ctx, notify.Device{Recipient: "friend", ID: "d", Provider: "phone", Address: "token"}))
	for _, person := range people {
		address := string(s.body(person, "device"))
		must(s, s.notifier.Register(ctx, notify.Device{Recipient: person, ID: "d", Provider: "phone", Address: address}))
		s.request(person)
		_, err := s.admin.RecordConflict(ctx, s.idOf(person, "contested"), "bank", string(s.body(person, "conflict")))
		must(s, err)
	}
	s.work()

	for _, person := range people {
		must(s, s.client.Transact(retryproof.OnBehalfOf(ctx, person), func(ctx context.Context, tx Tx) error {
			return s.client.Publish(ctx, tx, s.event(person, "unsent"))
		}))
	}
}

func (s *personalShop[Tx, V]) idOf(person string, key retrytype.Key) retrytype.ID {
	return s.pay.ID(retrytype.Scope{Endpoint: "shop", Caller: person, Key: key})
}

// work runs the background tasks until they are idle.
func (s *personalShop[Tx, V]) work() {
	for busy := true; busy; {
		busy = false
		for _, task := range extend.Tasks(s.client) {
			kind, _, _ := strings.Cut(task.Name, ":")
			if slices.Contains([]string{"relay", "queue", "consume", "recover"}, kind) {
				n, _ := task.RunOnce(s.Context()) // some of the work is meant to fail
				busy = busy || n > 0
			}
		}
	}
}

// submit carries out an operator's command, and returns its detail.
func submit(t *testing.T, a *admin.Admin, c admin.Command, target string) string {
	t.Helper()
	c.Targets, c.Actor, c.Reason = []string{target}, "olga", "request 88"
	actions, err := a.Submit(t.Context(), c)
	must(t, err)
	if actions[0].Status != admin.Done {
		t.Fatalf("got %+v, want it done", actions[0])
	}
	return actions[0].Detail
}

func errOf[T any](_ T, err error) error { return err }
