package webhook

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"

// received is a request as an endpoint saw it.
type received struct {
	endpoint, id, body string
	at                 time.Time
}

// fixture is a database and the endpoints of a test that runs in virtual time.
type fixture struct {
	t       *testing.T
	db      *memory.Store
	respond func(r *http.Request) (status int, header http.Header)

	giveUpAfter time.Duration
	onFailure   func(context.Context, retryproof.Event, *retryproof.Failure) error

	mu  sync.Mutex
	got []received
}

func (f *fixture) RoundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body)
	f.mu.Lock()
	f.got = append(f.got, received{r.URL.Host, r.Header.Get("Webhook-Id"), string(body), time.Now()})
	f.mu.Unlock()

	status, header := f.respond(r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: status, Header: header, Body: http.NoBody}, nil
}

func (f *fixture) requestsTo(endpoint string) []received {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.got), func(r received) bool { return r.endpoint != endpoint })
}

// process creates a replica on db without starting it.
func (f *fixture) process(db store.DB) (app *retryproof.Client[*store.Tx], webhooks *Publisher[*store.Tx]) {
	app, err := retryproof.New(store.Portable(db), retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	f.check(err)

	webhooks, err = New(app, Config{
		Transport:   f,
		GiveUpAfter: f.giveUpAfter,
		OnFailure:   f.onFailure,
		Endpoint: func(_ context.Context, name string) (Endpoint, error) {
			return Endpoint{URL: "https://" + name, Secrets: []string{secret}}, nil
		},
	})
	f.check(err)
	return app, webhooks
}

// start runs a replica until the test ends, and returns its client for webhooks.
func (f *fixture) start() *Publisher[*store.Tx] {
	app, webhooks := f.process(f.db)
	var running sync.WaitGroup
	running.Go(func() { _ = app.Run(f.t.Context()) })
	f.t.Cleanup(running.Wait)
	return webhooks
}

func (f *fixture) publish(client *Publisher[*store.Tx], endpoint string, count int) {
	app := (*retryproof.Client[*store.Tx])(client.core.(*publisher).client)
	for i := range count {
		f.check(app.Transact(f.t.Context(), func(ctx context.Context, tx *store.Tx) error {
			event := retryproof.Event{Type: "order.placed", Group: endpoint, Body: fmt.Appendf(nil, `{"n":%d}`, i)}
			return client.Publish(ctx, tx, event)
		}))
	}
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) wantBacklog(want int64) {
	f.t.Helper()
	if got, _, err := Backlog(f.t.Context(), f.db, "shop"); got != want || err != nil {
		f.t.Errorf("backlog: got %d, %v, want %d", got, err, want)
	}
}

// pass lets virtual time pass, or less if ctx ends.
func pass(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

func inVirtualTime(t *testing.T, test func(t *testing.T, f *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ok := func(*http.Request) (int, http.Header) { return http.StatusNoContent, nil }
		test(t, &fixture{t: t, db: memory.New(), respond: ok})
	})
}

// The vector is the one that the official libraries test with.
func TestSign_MatchesOfficialVector(t *testing.T) {
	t.Parallel()
	keys, err := Endpoint{URL: "https://a", Secrets: []string{secret, secret}}.keys()
	got := sign(keys, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", []byte(`{"test": 2432232314}`))

	const want = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
	if got != want+" "+want || err != nil {
		t.Errorf("got %q, %v, want %q twice", got, err, want)
	}
}

func TestPublisher_ReplicasDeliverEachEventOnce(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		f.start()
		f.publish(f.start(), "a", 200)
		pass(t.Context(), 5*time.Second)

		got := f.requestsTo("a")
		const first = `{"type":"order.placed","timestamp":"2000-01-01T00:00:00Z","data":{"n":0}}`
		if len(got) != 200 || !slices.ContainsFunc(got, func(r received) bool { return r.body == first }) {
			t.Errorf("got %d requests, want 200 including %s", len(got), first)
		}
		f.wantBacklog(0)
	})
}

func TestPublisher_BadEndpointsDelayNoOtherAndLoseNothing(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it simulates a long outage; set -short=false")
	}

	inVirtualTime(t, func(t *testing.T, f *fixture) {
		repairedAt := time.Now().Add(2 * time.Minute)
		var acknowledged sync.Map
		f.respond = func(r *http.Request) (int, http.Header) {
			switch kind, _, _ := strings.Cut(r.URL.Host, "-"); {
			case !time.Now().Before(repairedAt):
			case kind == "hung":
				pass(r.Context(), time.Hour)
				return 0, nil
			case kind == "slow":
				pass(r.Context(), 10*time.Second)
			case kind == "down":
				return http.StatusBadGateway, nil
			}
			acknowledged.Store(r.Header.Get("Webhook-Id"), true)
			return http.StatusOK, nil
		}

		client := f.start()
		f.publish(client, "down-0", 300)
		for i := range 20 {
			f.publish(client, fmt.Sprint("hung-", i), 10)
			f.publish(client, fmt.Sprint("slow-", i), 10)
		}

		for i := range 10 {
			pass(t.Context(), 3*time.Second)
			f.publish(client, "healthy", 1)
			pass(t.Context(), 100*time.Millisecond)
			if got := len(f.requestsTo("healthy")); got != i+1 {
				t.Fatalf("event %d was not delivered within 100 ms", i+1)
			}
		}
		if got := len(f.requestsTo("down-0")); got > 50 {
			t.Errorf("the failing endpoint got %d requests in 30 s, want about one per second", got)
		}

		pass(t.Context(), 5*time.Minute)
		delivered := 0
		for range acknowledged.Range {
			delivered++
		}
		if delivered != 710 {
			t.Errorf("got %d events after the repair, want 710", delivered)
		}
		f.wantBacklog(0)
	})
}

func TestPublisher_RejectedEventDoesNotBlockItsEndpoint(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		f.respond = func(r *http.Request) (int, http.Header) {
			if r.Header.Get("Webhook-Id") == f.requestsTo("a")[0].id {
				return http.StatusFound, nil
			}
			return http.StatusAccepted, nil
		}

		f.publish(f.start(), "a", 20)
		pass(t.Context(), 59*time.Second)
		f.wantBacklog(1)
	})
}

func TestPublisher_RetryAfterPausesTheEndpoint(t *testing.T) {
	t.Parallel()
	for status, value := range map[int]string{
		http.StatusTooManyRequests:    "50",
		http.StatusServiceUnavailable: "Sat, 01 Jan 2000 00:00:50 GMT",
	} {
		inVirtualTime(t, func(t *testing.T, f *fixture) {
			f.respond = func(*http.Request) (int, http.Header) {
				if len(f.requestsTo("a")) == 1 {
					return status, http.Header{"Retry-After": {value}}
				}
				return http.StatusOK, nil
			}

			client := f.start()
			for range 7 {
				f.publish(client, "a", 1)
				pass(t.Context(), 7*time.Second)
			}
			f.wantBacklog(7)
			pass(t.Context(), 10*time.Second)
			f.wantBacklog(0)
		})
	}
}

func TestPublisher_ManySlowEndpointsLeaveRoom(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		f.respond = func(r *http.Request) (int, http.Header) {
			pass(r.Context(), 10*time.Second)
			return http.StatusOK, nil
		}
		client := f.start()
		for i := range 130 {
			f.publish(client, fmt.Sprint("slow-", i), 8)
		}

		pass(t.Context(), time.Second)
		f.publish(client, "healthy", 1)
		pass(t.Context(), time.Second)
		if len(f.requestsTo("healthy")) != 1 {
			t.Error("the event waits for other endpoints")
		}
	})
}

// deliver takes one turn at the webhooks that are due.
func (f *fixture) deliver(app *retryproof.Client[*store.Tx]) error {
	tasks := extend.Tasks(app)
	i := slices.IndexFunc(tasks, func(task extend.Task) bool { return task.Name == "recover:"+Operation })
	_, err := tasks[i].RunOnce(f.t.Context())
	return err
}

func TestPublisher_OperatorSendsAgainWithSameID(t *testing.T) {
	t.Parallel()
	for status, attempts := range map[int]int{http.StatusInternalServerError: 11, http.StatusGone: 1} {
		inVirtualTime(t, func(t *testing.T, f *fixture) {
			f.respond = func(*http.Request) (int, http.Header) { return status, nil }
			app, client := f.process(f.db)
			f.publish(client, "a", 1)
			for range 15 {
				f.check(f.deliver(app))
				pass(t.Context(), 7*time.Hour)
			}

			console := admin.New(app)
			failed, err := console.Work(t.Context(), "failed", admin.Filter{})
			if len(failed.Items) != 1 || len(f.got) != attempts {
				t.Fatalf("got %+v, %v after %d requests, want a failure after %d", failed, err, len(f.got), attempts)
			}

			status = http.StatusOK
			again := admin.Command{Kind: admin.CallAgain, Targets: []string{string(failed.Items[0].ID)}, Actor: "ann", Reason: "fixed"}
			_, err = console.Submit(t.Context(), again)
			f.check(err)
			f.check(f.deliver(app))

			if first, last := f.got[0], f.got[len(f.got)-1]; len(f.got) == attempts || first.id != last.id || first.body != last.body {
				t.Errorf("got %+v as request %d, want %+v again", last, len(f.got), first)
			}
			f.wantBacklog(0)
		})
	}
}

func TestPublisher_OnlyRejectionCountsAsNoEffect(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]retrytype.State{
		http.StatusBadGateway:      retrytype.StateRetrying,
		http.StatusTooManyRequests: retrytype.StateScheduled,
	} {
		inVirtualTime(t, func(t *testing.T, f *fixture) {
			f.respond = func(*http.Request) (int, http.Header) { return status, nil }
			app, client := f.process(f.db)
			f.publish(client, "a", 1)
			f.check(f.deliver(app))

			retrying, err := admin.New(app).Work(t.Context(), "retrying", admin.Filter{})
			if len(retrying.Items) != 1 || retrying.Items[0].State != want {
				t.Errorf("status %d: got %+v, %v, want one retrying event that is %s", status, retrying, err, want)
			}
		})
	}
}

func TestPublisher_RetriesUntilGiveUpAfter(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		f.respond = func(*http.Request) (int, http.Header) { return http.StatusBadGateway, nil }
		f.giveUpAfter = 500 * time.Hour
		app, client := f.process(f.db)
		f.publish(client, "a", 1)
		for range 500 {
			f.check(f.deliver(app))
			pass(t.Context(), time.Hour)
		}
		f.wantBacklog(1)

		f.check(f.deliver(app))
		f.wantBacklog(0)
	})
}

// dyingDB fails the update that would record an attempt.
type dyingDB struct{ store.DB }

func (d dyingDB) Update(ctx context.Context, op store.Op) error {
	if op.Name == "operation.transition" {
		return store.Unavailable(nil)
	}
	return d.DB.Update(ctx, op)
}

func TestPublisher_ResendsAfterCrashOnceLeaseEnds(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		app, client := f.process(dyingDB{f.db})
		f.publish(client, "a", 1)
		_ = f.deliver(app) // it cannot store the result

		f.start()
		pass(t.Context(), time.Minute)
		got := f.requestsTo("a")
		if len(got) != 2 || got[0].id != got[1].id || got[1].at.Sub(got[0].at) < 15*time.Second {
			t.Errorf("got %+v, want the same ID again after 15 s", got)
		}
	})
}

func TestPublish_StoresNothingIfInvalidOrRolledBack(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		app, client := f.process(f.db)
		for _, e := range []retryproof.Event{
			{Group: "a", Body: []byte("tea")},
			{Body: []byte("1")},
			{Group: "a", Body: []byte("\"caf\xe9\"")},
		} {
			err := app.Transact(t.Context(), func(ctx context.Context, tx *store.Tx) error {
				f.check(client.Publish(ctx, tx, retryproof.Event{Group: "a", Body: []byte("1")}))
				return client.Publish(ctx, tx, e)
			})
			if retrytype.CodeOf(err) != retrytype.CodeInvalid {
				t.Errorf("%+v: got %v, want CodeInvalid", e, err)
			}
		}
		f.wantBacklog(0)
	})
}

func TestPublisher_DefaultTransportRejectsInternalAddresses(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("a request reached a loopback address")
	}))
	defer server.Close()

	config := Config{Endpoint: func(context.Context, string) (Endpoint, error) {
		return Endpoint{URL: strings.Replace(server.URL, "127.0.0.1", "localhost", 1), Secrets: []string{secret}}, nil
	}}
	_, webhooks := (&fixture{t: t}).process(memory.New())
	p := webhooks.core.(*publisher)
	p.config = config.withDefaults()
	if err := p.post(t.Context(), delivery{Body: "1"}); err == nil || !strings.Contains(err.Error(), "not public") {
		t.Errorf("got %v, want the address rejected", err)
	}

	for address, want := range map[string]bool{
		"93.184.216.34": true, "2606:2800:220:1::1": true,
		"10.0.0.1": false, "169.254.169.254": false, "100.100.100.200": false, "0.0.0.0": false,
		"168.63.129.16": false, "::ffff:168.63.129.16": false, "168.63.129.17": true,
		"::1": false, "fd00:ec2::254": false, "::ffff:192.168.0.1": false, "64:ff9b::a00:1": false,
	} {
		if got := isPublic(netip.MustParseAddr(address)); got != want {
			t.Errorf("%s: got %v, want %v", address, got, want)
		}
	}
}

func TestEndpoint_CheckRejectsWithoutRevealing(t *testing.T) {
	t.Parallel()
	for _, e := range []Endpoint{
		{URL: "https://a"},
		{URL: "ftp://hunter2", Secrets: []string{secret}},
		{URL: "https://ann:hunter2@a", Secrets: []string{secret}},
		{URL: "https://a", Secrets: []string{secret, "whsec_hunter2A"}},
		{URL: "https://a", Secrets: []string{strings.TrimPrefix(secret, "whsec_")}},
	} {
		if err := e.Check(); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%+v: got %v", e, err)
		}
	}
}

func TestPublisher_LaterEventPassesBadBatch(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T, f *fixture) {
		f.respond = func(*http.Request) (int, http.Header) { return http.StatusInternalServerError, nil }
		_, client := f.process(f.db)
		for range 2000 {
			f.publish(client, "a", 1)
			pass(t.Context(), time.Millisecond)
		}
		client = f.start()
		pass(t.Context(), 5*time.Second)

		f.publish(client, "a", 2) // only this batch has an event with n = 1
		pass(t.Context(), 10*time.Second)

		isLater := func(r received) bool { return strings.Contains(r.body, `{"n":1}`) }
		if !slices.ContainsFunc(f.requestsTo("a"), isLater) {
			t.Error("the later event was not sent within 10 s")
		}
	})
}
