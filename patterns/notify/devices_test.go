package notify_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/retrytype"
)

func TestDevices_OnlyTheFailedOneIsRetried(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{fault: func(address string, call int) error {
			if address == "a2" && call == 1 {
				return errLostRequest
			}
			return nil
		}}
		w.start(through(notify.Channel{Provider: p}))
		w.register("ann", "phone", "a1")
		w.register("ann", "tablet", "a2")
		k := w.add(message("ann", "e1"))
		w.pass(3 * time.Second)
		w.wantState(k, notify.Pending)
		w.wantAccepted(p, "a1")

		w.pass(5 * time.Minute)
		w.wantAccepted(p, "a1", "a2")
		want := notify.Send{Provider: "p", Device: "tablet", State: notify.Sent, MessageID: "m-a2"}
		if got := w.wantState(k, notify.Sent).Sends; len(got) != 2 || got[1] != want {
			w.Errorf("got %+v, want %+v second", got, want)
		}
	})
}

func TestDevices_GoneAddressIsRemoved(t *testing.T) {
	simulate(t, func(w *world) {
		p := failing(1, errGone)
		w.start(through(notify.Channel{Provider: p}))
		w.register("ann", "phone", "a1")
		for _, event := range []string{"e1", "e2"} {
			k := w.add(message("ann", event))
			w.pass(time.Minute)
			w.wantState(k, notify.Rejected)
		}
		w.wantAccepted(p)
	})
}

func TestDevices_AddressThatChangesDuringSendIsUsed(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{fault: func(address string, _ int) error {
			if address == "new" {
				return nil
			}
			w.register("ann", "phone", "new")
			return errGone
		}}
		w.start(through(notify.Channel{Provider: p}))
		w.register("ann", "phone", "old")
		w.add(message("ann", "e1"))
		w.pass(time.Minute)
		w.wantAccepted(p, "new")
	})
}

func TestDevices_RegistrationDuringSendStays(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{fault: func(_ string, call int) error {
			if call > 1 {
				return nil
			}
			w.register("ann", "phone", "a1")
			return errGone
		}}
		w.start(through(notify.Channel{Provider: p}))
		w.register("ann", "phone", "a1")
		w.pass(time.Second)
		w.add(message("ann", "e1"))
		w.pass(time.Minute)
		w.wantAccepted(p, "a1")
	})
}

func TestDevices_RegistrationAfterTheProvidersTimeStays(t *testing.T) {
	for name, test := range map[string]struct {
		goneAfter time.Duration // from the registration
		accepted  []string
	}{
		"gone before it": {-time.Hour, []string{"a1"}},
		"gone after it":  {time.Second, nil},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				p := failing(1, core.GoneSince{At: time.Now().Add(test.goneAfter), Err: errGone})
				w.start(through(notify.Channel{Provider: p}))
				w.register("ann", "phone", "a1")
				w.pass(time.Minute)

				for _, event := range []string{"e1", "e2"} {
					w.add(message("ann", event))
					w.pass(time.Minute)
				}
				w.wantAccepted(p, test.accepted...)
			})
		})
	}
}

func TestRegister_HidesWaitingMessagesFromTheNextOwner(t *testing.T) {
	simulate(t, func(w *world) {
		p := failing(1, errLostRequest)
		w.start(through(notify.Channel{Provider: p}))
		w.register("ann", "phone", "a1")
		former := w.add(message("ann", "e1"))
		w.pass(3 * time.Second)

		w.register("bob", "used phone", "a1")
		next := w.add(message("bob", "e2"))
		w.pass(5 * time.Minute)
		w.wantState(former, notify.Rejected)
		w.wantState(next, notify.Sent)
		w.wantAccepted(p, "a1")
	})
}

func TestRegister_EvictsOldestDevice(t *testing.T) {
	simulate(t, func(w *world) {
		p := &provider{}
		w.start(through(notify.Channel{Provider: p}))
		var addresses []string
		for i := range 21 {
			addresses = append(addresses, fmt.Sprintf("a%02d", i))
			w.register("ann", addresses[i], addresses[i])
			w.pass(time.Second)
		}
		w.register("ann", "a05", "a05") // a known device evicts none
		w.must(w.Unregister(w.Context(), "ann", "a20"))

		w.add(message("ann", "e1"))
		w.pass(time.Minute)
		w.wantAccepted(p, addresses[1:20]...)
	})
}

func TestRegister_RejectsInvalidDevices(t *testing.T) {
	simulate(t, func(w *world) {
		w.start(notify.Config{Channels: map[string]notify.Channel{
			"p":    {Provider: &provider{}},
			"mail": {Provider: &provider{}, Direct: true},
		}})
		for name, d := range map[string]notify.Device{
			"no ID":             {Provider: "p", Address: "a"},
			"no address":        {ID: "d", Provider: "p"},
			"long address":      {ID: "d", Provider: "p", Address: strings.Repeat("a", 4097)},
			"malformed address": {ID: "d", Provider: "p", Address: "malformed"},
			"unknown provider":  {ID: "d", Provider: "telex", Address: "a"},
			"direct channel":    {ID: "d", Provider: "mail", Address: "a"},
		} {
			d.Recipient = "ann"
			if err := w.Register(w.Context(), d); retrytype.CodeOf(err) != retrytype.CodeInvalid {
				w.Errorf("%s: got %v, want CodeInvalid", name, err)
			}
		}
	})
}
