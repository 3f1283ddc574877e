package retryproof_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func ofTypes(types ...string) (events []retryproof.Event) {
	for _, name := range types {
		events = append(events, retryproof.Event{Type: name, Group: "g"})
	}
	return events
}

func countingByType(ctx context.Context, tx store.DB, m retryproof.Message) error {
	return credit(ctx, tx, m.Type, 1)
}

func TestTypes_OtherTypesDoNotBlockTheGroup(t *testing.T) {
	eachQueue(t, func(a *app) {
		a.wantInvalid(a.Subscribe("none", countingByType, retryproof.Types()), "Types")
		a.must(a.Subscribe("billing", countingByType, retryproof.Types("placed", "paid")))
		a.must(a.publish(nil, ofTypes("placed", "viewed", "", "paid", "viewed")...))
		a.wantStep("relay", 5)
		if a.Config().Queue == nil {
			equal(a, "stored messages", a.stats().ConsumerLag, 2)
		}

		a.drain()
		a.wantBalance("paid", 1)
		a.wantBalance("viewed", 0)
		equal(a, "stats", a.stats(), control.Stats{})
	})
}

func TestTypes_OldReleaseLeavesAddedTypeToNewOne(t *testing.T) {
	eachQueue(t, func(old *app) {
		old.must(old.Subscribe("billing", countingByType, retryproof.Types("placed")))
		old.drain()
		a := old.redeploy()
		a.must(a.Subscribe("billing", countingByType, retryproof.Types("placed", "paid")))
		a.drain()

		a.must(a.publish(nil, ofTypes("paid")...))
		idle(2*time.Minute, old)
		a.wantBalance("paid", 0)
		idle(time.Minute, a)
		a.wantBalance("paid", 1)

		// The deployment is aborted.
		a.must(a.publish(nil, ofTypes("paid", "placed")...))
		idle(12*time.Minute, old)
		a.wantBalance("placed", 1)
		equal(a, "stats", a.stats(), control.Stats{})
	})
}

func TestTypes_RemovedTypeIsSkippedImmediately(t *testing.T) {
	eachQueue(t, func(old *app) {
		old.must(old.Subscribe("billing", countingByType))
		old.drain()
		a := old.redeploy()
		a.must(a.Subscribe("billing", countingByType, retryproof.Types("placed")))

		a.must(a.publish(nil, ofTypes("viewed", "placed")...))
		a.drain()
		a.wantBalance("placed", 1)
		equal(a, "stats", a.stats(), control.Stats{})
	})
}

func TestMessage_ScopeIdentifiesMessageAndSubscription(t *testing.T) {
	eachQueue(t, func(old *app) {
		calls := map[retrytype.Scope]int{}
		handle := func(_ context.Context, _ store.DB, m retryproof.Message) error {
			old.must(m.Scope().Valid())
			old.must(errOf(retrytype.ParseKey(string(m.Scope().Key))))
			if calls[m.Scope()]++; m.Attempt == 1 {
				return errBoom
			}
			return nil
		}
		old.must(old.Subscribe("mail", handle))
		old.must(old.Subscribe("billing", handle))
		id := "ann@example.com é" + strings.Repeat("x", 300)
		old.must(old.publish(nil, retryproof.Event{ID: id, Group: "a"}, retryproof.Event{ID: id, Group: "b", Type: "paid"}))
		old.drain()

		a := old.redeploy()
		a.must(a.Subscribe("email", handle, retryproof.RenamedFrom("mail")))
		a.must(a.Subscribe("billing", handle))
		idle(time.Minute, a)
		equal(a, "scopes", len(calls), 4)
		for _, n := range calls {
			equal(a, "deliveries with one scope", n, 2)
		}
	})
}
