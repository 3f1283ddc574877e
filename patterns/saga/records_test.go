package saga_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// records wraps saga.Records. Its helpers take times in seconds and return the result and the
// stored state as one line.
type records struct {
	*testing.T
	saga.Records
}

func newRecords(t *testing.T) records {
	t.Parallel()
	return records{t, saga.In(memory.New())}
}

func at(seconds float64) time.Time {
	return start.Add(time.Duration(seconds * float64(time.Second)).Round(time.Microsecond))
}

func moment(what string, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return fmt.Sprintf(" %s %v", what, t.Sub(start).Seconds())
}

// outcome formats a result, or the code of its error.
func outcome(ok bool, err error) string {
	if err != nil {
		return string(retrytype.CodeOf(err))
	}
	return fmt.Sprint(ok)
}

func TestList_OrdersByCreation(t *testing.T) {
	t.Parallel()
	l := newFixture(t)
	r, runner := records{t, saga.In(l.memory)}, l.runner(booking(new(error)))
	for id, now := range map[retrytype.ID]float64{"o_c": -2, "o_B": -2, "o_a": -2, "o_z": -3, "o_y": -1} {
		_, err := runner.Start(t.Context(), saga.Start{ID: id, Name: "booking", Now: at(now)})
		r.is(err, nil)
	}

	_, _ = runner.Advance(t.Context(), "o_a")
	_, _ = runner.Cancel(t.Context(), "o_c", "")
	for state, want := range map[saga.State]string{
		"":                "o_z o_B o_c o_y",
		saga.Running:      "o_z o_B o_y",
		saga.Compensating: "o_c",
		saga.Completed:    "o_a",
		saga.Compensated:  "",
	} {
		for limit := 1; limit < 6; limit++ {
			var got []string
			for q := (saga.Query{State: state, Limit: limit}); ; {
				page, err := r.List(t.Context(), q)
				if err != nil || len(page) == 0 || len(page) > limit {
					break
				}
				for _, one := range page {
					got = append(got, string(one.ID))
				}
				q.After = &page[len(page)-1]
			}
			r.is(strings.Join(got, " "), want)
		}
	}

	none, err := r.List(t.Context(), saga.Query{})
	r.is(fmt.Sprint(len(none), err), "0 <nil>")
}

func (r records) is(got, want any) {
	r.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.Errorf("got  %v\nwant %v", got, want)
	}
}

// When an action races with its compensation, the first barrier wins.
func TestBarriers_InsertOnceAndCompareAndSet(t *testing.T) {
	r := newRecords(t)
	mark := func(key string, state saga.BarrierState, now float64) string {
		m, first, err := r.Mark(t.Context(), saga.Barrier{
			Key:       key,
			State:     state,
			Result:    []byte(state),
			CreatedAt: at(now),
		})
		return fmt.Sprintf("%s: %s %s%s%s",
			outcome(first, err), m.State, m.Result, moment("created", m.CreatedAt), moment("updated", m.UpdatedAt))
	}

	move := func(from, to saga.BarrierState, now float64) string {
		ok, err := r.Move(t.Context(), saga.BarrierMove{
			Key:    "k",
			From:   from,
			To:     to,
			Result: []byte("r"),
			Now:    at(now),
		})
		return outcome(ok, err)
	}

	r.is(move(saga.BarrierStarted, saga.BarrierDone, 1), false)
	r.is(mark("k", saga.BarrierStarted, 1), "true: STARTED STARTED created 1 updated 1")
	r.is(mark("k", saga.BarrierCancelled, 2), "false: STARTED STARTED created 1 updated 1")
	r.is(move(saga.BarrierDone, saga.BarrierCancelled, 3), false)
	r.is(move(saga.BarrierStarted, saga.BarrierDone, 3), true)
	r.is(move(saga.BarrierStarted, saga.BarrierCancelled, 4), false)
	r.is(mark("k", saga.BarrierStarted, 5), "false: DONE r created 1 updated 3")
	r.is(move(saga.BarrierDone, saga.BarrierCancelled, 6), true)
	for _, back := range [][2]saga.BarrierState{
		{saga.BarrierCancelled, saga.BarrierStarted},
		{saga.BarrierCancelled, saga.BarrierDone},
		{saga.BarrierDone, saga.BarrierStarted},
		{saga.BarrierStarted, saga.BarrierStarted},
		{saga.BarrierCancelled, saga.BarrierCancelled},
	} {
		r.is(move(back[0], back[1], 7), "invalid")
	}

	r.is(mark("", saga.BarrierStarted, 1), "invalid:  ")
	r.is(mark("other", "LOST", 1), "invalid:  ")
	r.is(mark("done", saga.BarrierDone, 1), "true: DONE DONE created 1 updated 1")
	large := make([]byte, saga.MaxResultBytes+1)
	_, _, markErr := r.Mark(t.Context(), saga.Barrier{Key: "large", State: saga.BarrierDone, Result: large})
	_, keylessErr := r.Move(t.Context(), saga.BarrierMove{From: saga.BarrierStarted, To: saga.BarrierDone})
	_, moveErr := r.Move(t.Context(), saga.BarrierMove{
		Key:    "k",
		From:   saga.BarrierDone,
		To:     saga.BarrierCancelled,
		Result: large,
	})

	runner := newFixture(t).runner(booking(new(error)))
	_, startErr := runner.Start(t.Context(), saga.Start{ID: "o_1", Name: "booking", Input: make([]byte, saga.MaxInputBytes+1)})
	_, namelessErr := runner.Start(t.Context(), saga.Start{ID: "o_1"})
	for _, err := range []error{markErr, keylessErr, moveErr, startErr, namelessErr} {
		r.is(retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}

func TestRun_HangingSagasDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "test"})
		check(t, "the error", err, nil)

		var calls atomic.Int64
		step := saga.Step{Name: "seat", Action: func(ctx context.Context, c saga.Call) ([]byte, error) {
			if calls.Add(1); c.SagaID == "healthy" {
				return nil, nil
			}
			return nil, clock.System().Sleep(ctx, time.Hour)
		}}
		r, err := saga.New(client, saga.Config{CallTimeout: time.Minute}, saga.Definition{Name: "order", Steps: []saga.Step{step}})
		check(t, "the error", err, nil)

		var running sync.WaitGroup
		running.Go(func() { _ = client.Run(t.Context()) })
		t.Cleanup(running.Wait)
		for _, id := range []retrytype.ID{"a", "b", "c", "d", "e", "f", "g", "h", "i", "healthy"} {
			_, err := r.Start(t.Context(), saga.Start{ID: id, Name: "order"})
			check(t, "the error", err, nil)
			_ = clock.System().Sleep(t.Context(), time.Second)
		}

		rec, _ := r.Read(t.Context(), "healthy")
		check(t, "the state", rec.State, saga.Completed)

		_ = clock.System().Sleep(t.Context(), 45*time.Second)
		check(t, "calls while leases are renewed", calls.Load(), 10)
	})
}
