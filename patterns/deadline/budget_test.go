package deadline_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestWithBudget_NeverExtends(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	if _, ok := deadline.Budget(ctx); ok {
		t.Error("got a budget, want none")
	}

	ctx = deadline.WithBudget(ctx, start.Add(5*time.Second))
	ctx = deadline.WithBudget(ctx, start.Add(9*time.Second))
	if got, ok := deadline.Budget(ctx); !ok || !got.Equal(start.Add(5*time.Second)) {
		t.Errorf("got %v, %v, want 5 s", got, ok)
	}
	if got, _ := deadline.Budget(deadline.WithBudget(ctx, start)); !got.Equal(start) {
		t.Errorf("got %v, want the earlier", got)
	}
}

func TestAllow_RequiresRemainingTime(t *testing.T) {
	t.Parallel()
	ctx := deadline.WithBudget(context.Background(), start.Add(5*time.Second))
	for _, c := range []struct {
		at, need time.Duration
		ok       bool
	}{
		{0, 5 * time.Second, true},
		{0, 5*time.Second + 1, false},
		{5*time.Second - time.Microsecond, 0, true},
		{5 * time.Second, 0, false},
		{5*time.Second + time.Microsecond, 0, false},
		{time.Hour, 0, false},
	} {
		err := deadline.Allow(ctx, clocktest.New(start.Add(c.at)), c.need)
		if (err == nil) != c.ok ||
			err != nil &&
				(retrytype.OutcomeOf(err) != retrytype.NotDone ||
					retrytype.CodeOf(err) != retrytype.CodeTooLate) {
			t.Errorf("at %v, need %v: got %v, want %v", c.at, c.need, err, c.ok)
		}
	}

	if err := deadline.Allow(context.Background(), clocktest.New(start), time.Hour); err != nil {
		t.Errorf("without a budget: got %v, want nil", err)
	}
}

func TestBudget_FollowsOperationDeadline(t *testing.T) {
	t.Parallel()
	c := clocktest.New(start)
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop", Clock: c})
	if err != nil {
		t.Fatal(err)
	}

	op, err := retryproof.Define(client, "charge", retryproof.Operation[store.DB, time.Duration, time.Duration, time.Duration]{
		Timeout: 5 * time.Second,
		Call: func(ctx context.Context, _ string, budget time.Duration) (time.Duration, error) {
			until, _ := deadline.Budget(deadline.WithBudget(ctx, start.Add(budget)))
			return until.Sub(start), nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	arrival := retryproof.WithArrival(start.Add(-2 * time.Second))
	for budget, want := range map[time.Duration]time.Duration{
		time.Second: time.Second,
		time.Minute: 3 * time.Second,
	} {
		scope := retrytype.Scope{Key: retrytype.Key(budget.String())}
		if got, err := op.Do(t.Context(), scope, budget, arrival); got != want || err != nil {
			t.Errorf("budget %v: got %v, %v, want %v", budget, got, err, want)
		}
	}
}

func TestTransport_RejectsCallInsideTransaction(t *testing.T) {
	t.Parallel()
	err := memory.New().Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, _ store.DB) error {
		_, err := call(ctx, t, clocktest.New(start), func(*http.Request) (*http.Response, error) {
			t.Error("the request was sent")
			return response(http.NoBody), nil
		})
		return err
	})
	if retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Errorf("got %v, want CodePermanent", err)
	}
}

// base adapts a function to http.RoundTripper.
type base func(*http.Request) (*http.Response, error)

func (b base) RoundTrip(r *http.Request) (*http.Response, error) { return b(r) }

func call(ctx context.Context, t *testing.T, c clock.Clock, b base) (*http.Response, error) {
	t.Helper()
	r, err := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		"https://psp.example/charges",
		strings.NewReader("{}"),
	)
	if err != nil {
		t.Fatal(err)
	}

	r.Header.Set(deadline.HeaderEnvoyTimeout, "999999")
	return (&http.Client{
		Transport: &deadline.Transport{Base: b, Clock: c, Header: deadline.HeaderEnvoyTimeout},
	}).Do(r)
}

func response(body io.Reader) *http.Response {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(body)}
}

func TestTransport_ExpiredBudgetSendsNothing(t *testing.T) {
	t.Parallel()
	c := clocktest.New(start)
	ctx := deadline.WithBudget(context.Background(), start.Add(999*time.Microsecond))
	_, err := call(ctx, t, c, func(*http.Request) (*http.Response, error) {
		t.Error("the request was sent")
		return response(http.NoBody), nil
	})
	if retrytype.OutcomeOf(err) != retrytype.NotDone || retrytype.CodeOf(err) != retrytype.CodeTooLate {
		t.Errorf("got %v, want not done, too late", err)
	}
}

func TestTransport_ExpiryInFlightIsUnknown(t *testing.T) {
	t.Parallel()
	for name, claim := range map[string]error{
		"timeout":        context.DeadlineExceeded,
		"claims NotDone": retrytype.Reject(retrytype.CodeUnavailable, "no connection", nil),
	} {
		c := clocktest.New(start)
		ctx := deadline.WithBudget(context.Background(), start.Add(5*time.Second))
		_, err := call(ctx, t, c, func(r *http.Request) (*http.Response, error) {
			if got := r.Header.Get(deadline.HeaderEnvoyTimeout); got != "5000" {
				t.Errorf("got header %q, want 5000", got)
			}
			if err := c.Sleep(r.Context(), time.Minute); err == nil {
				t.Error("the call was not bounded")
			}
			return nil, claim
		})
		if retrytype.OutcomeOf(err) != retrytype.Unknown ||
			retrytype.CodeOf(err) != retrytype.CodeUnknown || !errors.Is(err, claim) {
			t.Errorf("%s: got %v, want unknown with its cause", name, err)
		}

		if got, want := c.Now(), start.Add(5*time.Second); !got.Equal(want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestTransport_PassesThroughEarlyErrors(t *testing.T) {
	t.Parallel()
	rejected := retrytype.Reject(retrytype.CodeUnavailable, "no connection", nil)
	ctx := deadline.WithBudget(context.Background(), start.Add(5*time.Second))
	_, err := call(ctx, t, clocktest.New(start), func(*http.Request) (*http.Response, error) {
		return nil, rejected
	})
	if retrytype.OutcomeOf(err) != retrytype.NotDone || !errors.Is(err, rejected) {
		t.Errorf("got %v, want %v", err, rejected)
	}
}

// slowBody blocks until the request's context is done.
type slowBody struct {
	clock *clocktest.Clock
	ctx   context.Context
}

func (b slowBody) Read([]byte) (int, error) {
	return 0, b.clock.Sleep(b.ctx, time.Minute)
}

func TestTransport_ExpiryDuringBodyIsUnknown(t *testing.T) {
	t.Parallel()
	c := clocktest.New(start)
	ctx := deadline.WithBudget(context.Background(), start.Add(5*time.Second))
	resp, err := call(ctx, t, c, func(r *http.Request) (*http.Response, error) {
		return response(slowBody{c, r.Context()}), nil
	})
	if err != nil {
		t.Fatal(err)
	}

	_, err = io.ReadAll(resp.Body)
	if err := resp.Body.Close(); err != nil {
		t.Error(err)
	}
	if retrytype.CodeOf(err) != retrytype.CodeUnknown || retrytype.OutcomeOf(err) != retrytype.Unknown {
		t.Errorf("got %v, want unknown", err)
	}
}

func TestTransport_ReadsTimelyResponse(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(w, r.Body)
	}))
	defer server.Close()

	for name, ctx := range map[string]context.Context{
		"budget": deadline.WithBudget(t.Context(), clock.System().Now().Add(time.Minute)), "none": t.Context(),
	} {
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, strings.NewReader("hello"))
		if err != nil {
			t.Fatal(err)
		}

		resp, err := (&http.Client{Transport: &deadline.Transport{}}).Do(r)
		if err != nil {
			t.Fatal(err)
		}

		got, err := io.ReadAll(resp.Body)
		if err != nil || string(got) != "hello" {
			t.Errorf("%s: got %q, %v, want hello", name, got, err)
		}
		if err := resp.Body.Close(); err != nil {
			t.Error(err)
		}
	}
}

// pipe is the writable body of a 101 response.
type pipe struct{ strings.Builder }

func (*pipe) Read([]byte) (int, error) { return 0, io.EOF }
func (*pipe) Close() error             { return nil }

func TestTransport_UpgradedBodyIsWritable(t *testing.T) {
	t.Parallel()
	var p pipe
	ctx := deadline.WithBudget(context.Background(), start.Add(time.Second))
	resp, err := call(ctx, t, clocktest.New(start), func(*http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: http.StatusSwitchingProtocols, Body: &p}, nil
	})
	if err != nil {
		t.Fatal(err)
	}

	w, ok := resp.Body.(io.Writer)
	if !ok {
		t.Fatal("the body cannot be written")
	}
	if _, err := io.WriteString(w, "x"); err != nil || p.String() != "x" {
		t.Errorf("got %q, %v, want x", p.String(), err)
	}
}
