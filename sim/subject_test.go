package sim_test

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/sim"
)

// Each of these bugs must fail the example's invariant.
func TestExploreHandler_FindsBugs(t *testing.T) {
	t.Parallel()
	for name, handle := range map[string]func(sim.Env, *bank, http.ResponseWriter, *http.Request){
		"new key per attempt": func(env sim.Env, b *bank, _ http.ResponseWriter, r *http.Request) {
			_ = b.transfer(fmt.Sprint(env.Rand.Uint64()), r.FormValue("invoice"))
		},
		"one key for all intents": func(_ sim.Env, b *bank, _ http.ResponseWriter, r *http.Request) {
			_ = b.transfer("key", r.FormValue("invoice"))
		},
		"redirect after an error": func(env sim.Env, b *bank, w http.ResponseWriter, r *http.Request) {
			invoice := r.FormValue("invoice")
			_ = env.External(r.Context(), "transfer", func() error { return b.transfer(invoice, invoice) })
			w.WriteHeader(http.StatusSeeOther)
		},
	} {
		v, err := sim.ExploreHandler(1, 100, func() sim.Subject {
			b := &bank{honorsKeys: true}
			s := transferService(b, time.Hour)
			s.Handler = func(env sim.Env) (http.Handler, error) {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(env, b, w, r) }), nil
			}
			return s
		})
		if err != nil || v == nil || v.Rule != sim.ViolationInvariant {
			t.Errorf("%s: got %v, %v, want %s", name, v, err, sim.ViolationInvariant)
		}
	}
}

// Without RetryFor, an unknown outcome needs an operator, but nothing is paid twice. Each seed runs
// separately so that a stuck intent cannot hide a later double transfer.
func TestExploreHandler_NoRetryIsSafeWithoutProviderKeys(t *testing.T) {
	t.Parallel()
	stuck := 0
	for seed := uint64(1); seed <= 60; seed++ {
		v, err := sim.ExploreHandler(seed, 1, func() sim.Subject { return transferService(&bank{}, 0) })
		if err != nil || v != nil && v.Rule != sim.ViolationStuck {
			t.Fatalf("got %v, %v, want at most %s", v, err, sim.ViolationStuck)
		}
		if v != nil {
			stuck++
		}
	}
	if stuck == 0 {
		t.Error("no seed produced an unknown outcome")
	}
}

func TestExploreHandler_ReturnsSetupErrors(t *testing.T) {
	t.Parallel()
	want := errors.New("bad configuration")
	build := func() sim.Subject {
		return sim.Subject{Handler: func(sim.Env) (http.Handler, error) { return nil, want }}
	}

	if v, err := sim.ExploreHandler(1, 1, build); v != nil || !errors.Is(err, want) {
		t.Errorf("got %v, %v, want %v", v, err, want)
	}
	if _, err := sim.ExploreHandler(1, 0, build); err == nil {
		t.Error("zero seeds were accepted")
	}
}

func TestExploreHandler_KeepsContentType(t *testing.T) {
	t.Parallel()
	request := sim.Message{
		Path:   "/orders",
		Header: http.Header{"Content-Type": {"application/x-www-form-urlencoded"}},
		Body:   []byte("item=tea"),
	}

	got := ""
	handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = r.FormValue("item") })
	v, err := sim.ExploreHandler(1, 1, func() sim.Subject {
		return sim.Subject{
			Handler: func(sim.Env) (http.Handler, error) { return handler, nil },
			Request: func(int) sim.Message { return request },
			Check:   func([]int) error { return nil },
		}
	})
	if v != nil || err != nil || got != "tea" {
		t.Errorf("got %q, %v, %v, want tea", got, v, err)
	}
}
