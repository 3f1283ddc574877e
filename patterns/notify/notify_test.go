package notify_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestPolicy_DecidesAfterTimeoutAndCrash(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		policy notify.Policy
		fault  error
		copies int
		state  notify.State
	}{
		"at least once, lost reply":   {notify.AtLeastOnce, errLostReply, 2, notify.Sent},
		"at least once, lost request": {notify.AtLeastOnce, errLostRequest, 1, notify.Sent},
		"at most once, lost reply":    {notify.AtMostOnce, errLostReply, 1, notify.Pending},
		"at most once, lost request":  {notify.AtMostOnce, errLostRequest, 0, notify.Pending},
		"at most once, busy":          {notify.AtMostOnce, errBusy, 1, notify.Sent},
		"lookup, lost reply":          {notify.Lookup, errLostReply, 1, notify.Sent},
		"lookup, lost request":        {notify.Lookup, errLostRequest, 1, notify.Sent},
	} {
		for _, crash := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, crash=%v", name, crash), func(t *testing.T) {
				simulate(t, func(w *world) {
					p := failing(1, c.fault)
					config := through(notify.Channel{Provider: p, Direct: true, Policy: c.policy})
					w.start(config)
					k := w.add(message("ann", "e1"))
					w.pass(time.Second)
					if crash {
						w.crash()
						w.start(config)
					}

					w.pass(10 * time.Minute)
					w.wantAccepted(p, slices.Repeat([]string{"ann"}, c.copies)...)
					w.wantState(k, c.state)
				})
			})
		}
	}
}

func TestPolicy_DependsOnType(t *testing.T) {
	simulate(t, func(w *world) {
		p := failing(1, errLostReply)
		byType := map[string]notify.Policy{"code": notify.AtMostOnce}
		w.start(through(notify.Channel{Provider: p, Direct: true, PolicyByType: byType}))
		code := message("ann", "e1")
		code.Type = "code"
		w.add(code)
		w.add(message("bob", "e1"))

		w.pass(10 * time.Minute)
		w.wantAccepted(p, "ann", "bob", "bob")
	})
}

func TestAtLeastOnce_LimitsVisibleCopies(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		collapses bool
		replaceID string
		copies    int
	}{
		"mail":               {false, "pay_1", 3},
		"push without an ID": {true, "", 3},
		"push that replaces": {true, "pay_1", 6},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				p := failing(5, errLostReply)
				w.start(through(notify.Channel{Provider: p, Direct: true, Collapses: c.collapses}))
				m := message("ann", "e1")
				m.ReplaceID = c.replaceID
				w.add(m)

				w.pass(time.Hour)
				if got := p.messages(); len(got) != c.copies || len(slices.Compact(got)) != 1 {
					w.Errorf("got %+v, want %d identical messages", p.messages(), c.copies)
				}
			})
		})
	}
}

func TestRun_SurvivesOutage(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		policy notify.Policy
		fault  error
		outage time.Duration
	}{
		"errors":                          {notify.AtLeastOnce, errors.New("502"), 2 * time.Minute},
		"timeouts":                        {notify.AtLeastOnce, errLostRequest, 2 * time.Minute},
		"errors with a search":            {notify.Lookup, errors.New("502"), 2 * time.Minute},
		"a busy provider uses up no copy": {notify.AtLeastOnce, errBusy, 10 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				ends := time.Now().Add(c.outage)
				p := &provider{fault: func(string, int) error {
					if time.Now().Before(ends) {
						return c.fault
					}
					return nil
				}}
				w.start(through(notify.Channel{Provider: p, Direct: true, Policy: c.policy}))

				var recipients []string
				for i := range 20 {
					recipients = append(recipients, fmt.Sprintf("buyer%02d", i))
					w.add(message(recipients[i], "e1"))
					w.pass(3 * time.Second)
				}
				w.pass(c.outage + 15*time.Minute)
				w.wantAccepted(p, recipients...)
			})
		})
	}
}

func TestLookup_WaitsForASearchOfItsOwnMessage(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{fault: func(address string, call int) error {
			if address == "ann" && call == 1 {
				return errLostRequest
			}
			return nil
		}}
		p.searchDown.Store(true)
		w.start(through(notify.Channel{Provider: p, Direct: true, Policy: notify.Lookup}))
		k := w.add(message("ann", "e1"))
		w.add(message("bob", "e1"))
		w.pass(5 * time.Minute)
		w.wantState(k, notify.Pending)
		w.wantAccepted(p, "bob")

		p.searchDown.Store(false)
		w.pass(20 * time.Minute)
		w.wantAccepted(p, "ann", "bob")
	})
}

func TestRun_HangingRecipientDelaysNoOther(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{fault: func(address string, _ int) error { return map[string]error{"ann": errLostRequest}[address] }}
		w.start(through(notify.Channel{Provider: p, Direct: true}))
		for i := range 100 {
			w.add(message("ann", strconv.Itoa(i)))
		}

		for _, wait := range []time.Duration{time.Second, time.Minute, 2 * time.Minute} {
			w.pass(wait)
			k := w.add(message("bob", wait.String()))
			w.pass(2 * time.Second)
			w.wantState(k, notify.Sent)
		}
	})
}

func TestRun_HangingProviderDelaysNoOther(t *testing.T) {
	simulate(t, func(w *world) {
		healthy := &provider{}
		w.start(notify.Config{Channels: map[string]notify.Channel{
			"hangs": {Provider: failing(100, errLostRequest), Direct: true},
			"works": {Provider: healthy, Direct: true},
		}})

		for round := 1; round <= 2; round++ {
			for i := range 50 {
				w.add(message(strconv.Itoa(i), strconv.Itoa(round)))
			}
			w.pass(3 * time.Second)
			if got := len(healthy.messages()); got != 50*round {
				w.Errorf("got %d messages, want %d", got, 50*round)
			}
			w.pass(time.Minute)
		}
	})
}

func TestRun_PermanentErrorWaitsForAnOperator(t *testing.T) {
	simulate(t, func(w *world) {
		p := failing(1, retrytype.Reject(retrytype.CodePermanent, "550", nil))
		config := through(notify.Channel{Provider: p, Direct: true})
		config.GiveUpAfter = time.Minute
		w.start(config)
		k := w.add(message("ann", "e1"))
		w.pass(2 * time.Minute)
		w.wantState(k, notify.Rejected)
		w.wantAccepted(p)

		console := admin.New(w.client)
		failed, err := console.Work(w.Context(), "failed", admin.Filter{Name: "group/push"})
		w.must(err)
		if len(failed.Items) != 1 {
			w.Fatalf("got %d failures, want 1", len(failed.Items))
		}
		again := admin.Command{Kind: admin.CallAgain, Targets: []string{string(failed.Items[0].ID)}, Actor: "olga", Reason: "fixed"}
		_, err = console.Submit(w.Context(), again)
		w.must(err)

		w.pass(time.Minute)
		w.wantState(k, notify.Sent)
		if got := p.messages(); len(got) != 1 || got[0].Title != "Paid" {
			w.Errorf("got %+v, want the message with its text", got)
		}
	})
}

func TestRun_DropsMessageThatBecomesOutdated(t *testing.T) {
	simulate(t, func(w *world) {
		var outdated atomic.Bool
		p := failing(1, errBusy)
		config := through(notify.Channel{Provider: p, Direct: true})
		config.Outdated = func(context.Context, notify.Message) bool { return outdated.Swap(true) }
		w.start(config)

		k := w.add(message("ann", "e1"))
		w.pass(time.Minute)
		w.wantState(k, notify.Rejected)
		w.wantAccepted(p)
	})
}

func TestRun_SendsWithStrongClaimsAndRegions(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]retryproof.Config{
		"strong claims": {Topology: retryproof.TopologyConfig{StrongClaims: true}},
		"a Region":      {Service: "shop@eu"},
		"both":          {Service: "shop@eu", Topology: retryproof.TopologyConfig{StrongClaims: true}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				w.config = config
				if config.Topology.StrongClaims {
					w.config.KeyStore = memory.New()
				} else { // the recipient's home does not matter
					homes := region.Homes{Regions: []string{"eu", "us"}, Table: map[string]string{"ann": "us"}}
					w.fence = &region.Fence{Here: "eu", Homes: homes}
				}
				p := &provider{}
				w.start(through(notify.Channel{Provider: p}))
				w.register("ann", "phone", "a1")

				for range 2 {
					k := w.add(message("ann", "e1"))
					w.pass(time.Minute)
					w.wantState(k, notify.Sent)
					w.wantAccepted(p, "a1")
				}
			})
		})
	}
}

func TestAdd_IgnoresDuplicates(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{}
		byType := map[string]notify.Policy{"code": notify.AtMostOnce}
		w.start(through(notify.Channel{Provider: p, Direct: true, PolicyByType: byType}))

		m := message("ann", "e1")
		for range 2 {
			w.add(m)
			w.add(notify.Message{Key: m.Key, Title: "Another text"})
			w.add(notify.Message{Key: m.Key, Type: "code"})
			w.pass(time.Minute)
			w.wantAccepted(p, "ann")
		}

		m.Source = "billing"
		w.add(m)
		w.add(message("bob", "e1"))
		w.pass(time.Minute)
		w.wantAccepted(p, "ann", "ann", "bob")
	})
}

func TestAdd_SendsNothingAfterRollback(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{}
		w.start(through(notify.Channel{Provider: p, Direct: true}))
		rollBack := errors.New("out of stock")
		err := w.client.Transact(w.Context(), func(ctx context.Context, tx *store.Tx) error {
			w.must(w.Add(ctx, tx, message("ann", "e1")))
			return rollBack
		})
		if !errors.Is(err, rollBack) {
			w.Errorf("got %v, want %v", err, rollBack)
		}

		w.pass(time.Minute)
		w.wantAccepted(p)
	})
}

func TestAdd_DoesNotReviveWhatWasGivenUp(t *testing.T) {
	simulate(t, func(w *world) {
		config := through(notify.Channel{Provider: failing(1000, errBusy), Direct: true})
		config.GiveUpAfter = time.Minute
		w.start(config)
		k := w.add(message("ann", "e1"))
		w.pass(10 * time.Minute)
		w.wantState(k, notify.Rejected)

		w.add(message("ann", "e1"))
		w.wantState(k, notify.Rejected)
	})
}

func TestRetention_ExpiresRecordsAndDevices(t *testing.T) {
	simulate(t, func(w *world) {
		const day = 24 * time.Hour
		p := &provider{}
		config := through(notify.Channel{Provider: p})
		config.Retention = 120 * day
		restartAfter := func(d time.Duration) {
			w.crash()
			w.pass(d)
			w.start(config)
			w.pass(10 * time.Minute)
		}

		w.start(config)
		w.register("ann", "phone", "a1")
		k := w.add(message("ann", "e1"))
		w.pass(time.Minute)

		restartAfter(119 * day)
		w.add(message("ann", "e1"))
		w.pass(time.Minute)
		w.wantState(k, notify.Sent)

		restartAfter(152 * day)
		if got, err := w.Get(w.Context(), k); !errors.Is(err, retryproof.ErrNotFound) {
			w.Errorf("got %+v, %v, want no record", got, err)
		}
		k = w.add(message("ann", "e2"))
		w.pass(time.Minute)
		w.wantState(k, notify.Rejected)
		w.wantAccepted(p, "a1")
	})
}

func TestNew_RejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	unsearchable := struct{ notify.Provider }{&provider{}}
	for name, config := range map[string]notify.Config{
		"no channel":     {},
		"no provider":    through(notify.Channel{}),
		"unknown policy": through(notify.Channel{Provider: unsearchable, Policy: 9}),
		"lookup":         through(notify.Channel{Provider: unsearchable, Policy: notify.Lookup}),
		"lookup by type": through(notify.Channel{Provider: unsearchable, PolicyByType: map[string]notify.Policy{"a": notify.Lookup}}),
	} {
		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := notify.New(client, "push", config); err == nil {
			t.Errorf("%s: got no error", name)
		}
	}
}
