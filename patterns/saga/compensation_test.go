package saga_test

import (
	"context"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/saga"
)

// The step charges the card, its local transaction rolls back, and it wrongly reports NotDone. The
// refund fails three times, the process crashes, and another process resumes from the log.
func TestCompensation_RetriesAcrossRestarts(t *testing.T) {
	t.Parallel()
	l, psp := newFixture(t), newCallee()
	var refunds []string
	down, ends := true, true
	// Each process builds its own definition and shares only the provider.
	definition := func() saga.Definition {
		return saga.Definition{Name: "order", Steps: []saga.Step{{
			Name:       "charge",
			CancelName: "refund",
			Action: func(_ context.Context, c saga.Call) ([]byte, error) {
				psp.do(c.Key, "charged", 3000)
				return nil, &retryproof.Failure{Message: "the order could not be stored"}
			},
			Cancel: func(_ context.Context, c saga.Call) ([]byte, error) {
				refunds = append(refunds, nameOf(c.Key))
				switch {
				case down && c.Attempt == 2: // a rejection does not prove the refund
					return nil, &retryproof.Failure{Message: "no such charge"}
				case down:
					return nil, unknown("")
				case ends: // crash after the refund, before recording it
					ends = false
					psp.do(c.Key, "charged", -3000)
					die()
				}

				psp.do(c.Key, "charged", -3000)
				return nil, nil
			},
		}}}
	}

	r := l.runner(definition())
	l.start(r, "order", "pay_7")
	for try := 1; try <= 3; try++ {
		l.once(r)
		rec := l.read("pay_7")
		check(t, "the state without evidence", rec.State, saga.Compensating)
		e, _ := rec.Entry("charge", true)
		check(t, "recorded attempts", e.Attempts, try)
		check(t, "the refund's state", e.State, []saga.EntryState{saga.Unknown, saga.NotDone, saga.Unknown}[try-1])
		l.clock.Advance(20 * 60e9)
	}

	check(t, "alerts", len(l.alarms), 1)
	check(t, "the alert's key", l.alarms[0].Entry.Key, "pay_7:cancel:refund")
	check(t, "charged", psp.net["charged"], 3000)

	down = false
	r = l.runner(definition()) // a restart
	_, crashed := l.once(r)
	check(t, "crashed during the refund", crashed, true)
	check(t, "the state after the crash", l.read("pay_7").State, saga.Compensating)

	rec := l.settle("pay_7", definition())
	check(t, "the state", rec.State, saga.Compensated)
	check(t, "net", psp.net["charged"], 0)
	check(t, "refunds tried", len(refunds), 5)
	for _, key := range refunds {
		check(t, "the key of every attempt", key, "pay_7:cancel:refund")
	}
}
