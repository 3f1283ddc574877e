package saga_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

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

func (r records) read(id string) string {
	r.Helper()
	got, err := r.Read(r.Context(), retrytype.ID(id))
	if err != nil || got == nil {
		return fmt.Sprint("none ", err)
	}

	out := fmt.Sprintf("%s v%d", got.State, got.Version)
	for _, s := range []struct{ what, value string }{
		{" ", got.Owner},
		{" saved by ", got.SavedBy},
		{" since ", got.Reason},
	} {
		if s.value != "" {
			out += s.what + s.value
		}
	}

	for _, e := range got.Log {
		out += " +" + e.Step
	}
	return out + moment("until", got.Until) + moment("next", got.NextAt)
}

func (r records) begins(id string, now float64) string {
	r.Helper()
	got, err := r.Start(r.Context(), saga.Start{
		ID:          retrytype.ID(id),
		Name:        "order",
		Fingerprint: "1=a",
		Input:       []byte("in"),
		Now:         at(now),
	})

	existing, readErr := r.Read(r.Context(), retrytype.ID(id))
	if err != nil || readErr != nil || !reflect.DeepEqual(got, *existing) {
		r.Errorf("returned %+v, %v, but stored %+v, %v", got, err, existing, readErr)
	}
	return r.read(id)
}

// leases acquires a due saga for 5 s with a clock skew of 1 s.
func (r records) leases(owner string, now float64, change ...func(*saga.Lease)) string {
	r.Helper()
	l := saga.Lease{
		Check:     saga.Named("other", "order"),
		Owner:     owner,
		Now:       at(now),
		Until:     at(now + 5),
		ClockSkew: time.Second,
	}

	for _, f := range change {
		f(&l)
	}

	got, err := r.Lease(r.Context(), l)
	switch {
	case err != nil:
		return string(retrytype.CodeOf(err))
	case got == nil:
		return "none"
	}

	if existing, err := r.Read(r.Context(), got.ID); err != nil || !reflect.DeepEqual(existing, got) {
		r.Errorf("returned %+v, but stored %+v, %v", got, existing, err)
	}
	return string(got.ID)
}

func one(id string) func(*saga.Lease) { return func(l *saga.Lease) { l.ID = retrytype.ID(id) } }

// saves logs a step and releases the lease.
func (r records) saves(id, owner string, version int64, now float64, change ...func(*saga.Save)) string {
	r.Helper()
	s := saga.Save{
		ID:      retrytype.ID(id),
		Owner:   owner,
		Version: version,
		Now:     at(now),
		State:   saga.Running,
		NextAt:  at(now),
		Log:     []saga.Entry{{Step: "s1", State: saga.Started}},
	}

	for _, f := range change {
		f(&s)
	}

	ok, err := r.Save(r.Context(), s)
	return outcome(ok, err) + ": " + r.read(id)
}

// outcome formats a result, or the code of its error.
func outcome(ok bool, err error) string {
	if err != nil {
		return string(retrytype.CodeOf(err))
	}
	return fmt.Sprint(ok)
}

func to(state saga.State) func(*saga.Save) { return func(s *saga.Save) { s.State = state } }

func TestRecordsStart_KeepsFirstSaga(t *testing.T) {
	r := newRecords(t)
	r.is(r.begins("o_1", 1), "RUNNING v1 next 1")
	r.is(r.begins("o_1", 9), "RUNNING v1 next 1")
	got, err := r.Read(t.Context(), "o_1")
	want := &saga.Record{
		ID:           "o_1",
		Installation: got.Installation,
		Name:         "order",
		Fingerprint:  "1=a",
		Input:        []byte("in"),
		State:        saga.Running,
		Log:          []saga.Entry{},
		Version:      1,
		NextAt:       at(1).UTC(),
		CreatedAt:    at(1).UTC(),
		UpdatedAt:    at(1).UTC(),
	}
	if err != nil || !got.Installation.Valid() || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
	r.is(r.read("o_2"), "none <nil>")
}

func TestLease_TakesDueSagasInOrder(t *testing.T) {
	r := newRecords(t)
	for _, id := range []string{"o_c", "o_B", "o_a"} {
		r.begins(id, 1)
	}

	r.begins("o_z", 0.5)
	r.begins("o_later", 100)
	r.is(r.leases("A", 0.4), "none")
	for _, want := range []string{"o_z", "o_B", "o_a", "o_c", "none"} { // byte order
		r.is(r.leases("A", 1), want)
	}

	r.is(r.leases("B", 7), "none") // expires at 6, plus 1 s of skew
	r.is(r.leases("B", 7.000001), "o_z")
	r.is(r.read("o_z"), "RUNNING v3 B until 12.000001 next 0.5")
	r.is(r.leases("A", 2, one("o_B")), "none") // a lease also blocks its own owner
	r.is(r.leases("A", 2, one("o_none")), "none")
	r.is(r.leases("A", 2, one("o_later")), "o_later") // by ID, even if not due
	for _, names := range [][]string{nil, {"other"}, {"Order"}} {
		r.is(r.leases("C", 99, func(l *saga.Lease) { l.Check = saga.Named(names...) }), "none")
	}

	r.is(r.leases("", 99), retrytype.CodeInvalid)
	r.is(r.leases("C", 99, func(l *saga.Lease) { l.Until = at(98) }), retrytype.CodeInvalid)
	for i := range 60 {
		r.begins(fmt.Sprint("other", i), 0)
		r.leases("A", 200, one(fmt.Sprint("other", i)))
	}
	r.is(r.leases("C", 201), "o_z") // after more than a page of leased sagas
}

func TestSave_RequiresOwnerAndVersion(t *testing.T) {
	r := newRecords(t)
	r.begins("o_1", 1)
	r.is(r.saves("o_1", "A", 1, 2), "false: RUNNING v1 next 1")
	r.leases("A", 2)
	leased := "RUNNING v2 A until 7 next 1"
	r.is(r.saves("o_1", "B", 2, 3), "false: "+leased)
	r.is(r.saves("o_1", "A", 1, 3), "false: "+leased)
	r.is(r.saves("o_1", "A", 3, 3), "false: "+leased)
	r.is(r.saves("o_2", "A", 2, 3), "false: none <nil>")
	r.is(r.saves("o_1", "", 2, 3), "invalid: "+leased)
	r.is(r.saves("", "A", 2, 3), "invalid: none <nil>")
	r.is(r.saves("o_1", "A", 2, 3, to("LOST")), "invalid: "+leased)
	r.is(r.saves("o_1", "A", 2, 3, func(s *saga.Save) { s.Log[0].Step = "\xff" }), "invalid: "+leased)
	keeps := func(s *saga.Save) {
		s.Until, s.State, s.Reason, s.NextAt = at(99), saga.Compensating, "no seat", at(50)
	}

	r.is(r.saves("o_1", "A", 2, 30, keeps), "true: COMPENSATING v3 A saved by A since no seat +s1 until 99 next 50") // expired but not taken over
	r.is(
		r.saves("o_1", "A", 2, 30, keeps),
		"false: COMPENSATING v3 A saved by A since no seat +s1 until 99 next 50",
	)

	r.is(r.leases("B", 101), "o_1")
	r.is(r.read("o_1"), "COMPENSATING v4 B since no seat +s1 until 106 next 50") // SavedBy is cleared
	r.is(r.saves("o_1", "A", 4, 102), "false: COMPENSATING v4 B since no seat +s1 until 106 next 50")
	r.is(r.saves("o_1", "B", 4, 102), "true: RUNNING v5 saved by B +s1 next 102")
	got, err := r.Read(t.Context(), "o_1")
	r.is(fmt.Sprint(moment("updated", got.UpdatedAt), err), " updated 102<nil>")
}

func TestSave_NeverChangesFinalSaga(t *testing.T) {
	for _, state := range []saga.State{saga.Completed, saga.Compensated} {
		t.Run(string(state), func(t *testing.T) {
			r := newRecords(t)
			r.begins("o_1", 1)
			r.leases("A", 2)
			final := string(state) + " v3 saved by A +s1 next 3"
			r.is(r.saves("o_1", "A", 2, 3, to(state), func(s *saga.Save) { s.Until = at(9) }), "true: "+final)
			r.is(r.saves("o_1", "", 3, 4), "invalid: "+final)
			r.is(r.saves("o_1", "A", 3, 4), "false: "+final)
			r.is(r.leases("B", 999)+" "+r.leases("B", 999, one("o_1")), "none none")
		})
	}
}

func TestList_OrdersByCreation(t *testing.T) {
	r := newRecords(t)
	for id, now := range map[string]float64{"o_c": 2, "o_B": 2, "o_a": 2, "o_z": 1, "o_y": 3} {
		r.begins(id, now)
		r.leases("A", 5, one(id))
	}

	r.saves("o_y", "A", 2, 6, func(s *saga.Save) { s.NextAt = at(0) }) // NextAt does not affect the order
	r.saves("o_a", "A", 2, 6, to(saga.Completed))
	r.saves("o_c", "A", 2, 6, to(saga.Compensating))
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

	_, startErr := r.Start(t.Context(), saga.Start{
		ID:          "o_1",
		Name:        "order",
		Fingerprint: "1=a",
		Input:       make([]byte, saga.MaxInputBytes+1),
	})

	_, namelessErr := r.Start(t.Context(), saga.Start{ID: "o_1", Fingerprint: "1=a"})
	_, fingerprintErr := r.Start(t.Context(), saga.Start{ID: "o_1", Name: "order"})
	for _, err := range []error{markErr, keylessErr, moveErr, startErr, namelessErr, fingerprintErr} {
		r.is(retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}
