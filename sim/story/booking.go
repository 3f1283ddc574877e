package story

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store"
)

// sagaWriteTimeout is how long a saga's lease outlasts a call, to write its outcome.
const sagaWriteTimeout = time.Second

// bookingID is the saga's ID, derived from the client's idempotency key.
var bookingID = retrytype.DeriveScoped("book",
	retrytype.Scope{Endpoint: "bookings", Caller: buyer, Key: keyK1})

// flight is a booking saga that reserves a seat and charges a card.
type flight struct {
	st *stage
	// seat is the state of the airline's one seat: FREE, HELD or SOLD.
	seat string
	// delayHold delays the first call to reserve the seat, so that it reaches the airline at
	// Params.LateAt.
	delayHold bool
	// cancelled makes the airline reject the ticket sale.
	cancelled bool
}

func newFlight(st *stage) *flight {
	st.names.register("book_7", string(bookingID))
	return &flight{st: st, seat: "FREE"}
}

// runner creates a simulated server process and the saga runner that executes bookings in it.
func (f *flight) runner(name, tag string) (*sim.Process, *saga.Runner) {
	st := f.st
	p, d := st.w.AddProcess(name)
	c := saga.Config{
		CallTimeout: st.p.Deadline,
		MinBackoff:  time.Millisecond,
	}
	client := st.sagaClient(d.DB, d)
	client.AddObserver(sagaLog{st, tag})

	r, err := saga.New(client, c, f.definition(d, tag))
	st.recordErr(err)
	return p, r
}

// sagaClient returns a client on db for the sagas and barriers of the process that owns d.
func (st *stage) sagaClient(db store.DB, d payments.Deps) *retryproof.Client[*store.Tx] {
	config := retryproof.Config{Service: "sagas", ClockSkew: st.p.Margin, Logger: d.Logger, Clock: d.Clock, Rand: d.Rand}
	client, err := retryproof.New(store.Portable(db), config)
	st.recordErr(err)
	return client
}

// sagaLog adds a saga's progress, such as a started or compensated step, to the timeline.
type sagaLog struct {
	st  *stage
	tag string
}

func (l sagaLog) Observe(o retryproof.Observation) {
	what := map[string]string{
		saga.ObservedCalled:       "STARTED, before the call",
		saga.ObservedDone:         "DONE",
		saga.ObservedRejected:     "REJECTED",
		saga.ObservedUnknown:      "UNKNOWN",
		saga.ObservedInterrupted:  "was STARTED by a server that crashed",
		saga.ObservedCompensating: "compensates the started steps in reverse order",
		saga.ObservedCompleted:    "COMPLETED",
		saga.ObservedCompensated:  "COMPENSATED",
	}[o.Event]
	if what == "" {
		return
	}

	if o.ID != string(bookingID) {
		what = l.st.names.show(o.ID) + " " + what
	}
	l.st.addLine("saga log", l.tag, "log", what)
}

// definition returns the booking saga's steps: hold the seat, charge the card, issue the ticket.
func (f *flight) definition(d payments.Deps, tag string) saga.Definition {
	participant := saga.NewParticipant(f.st.sagaClient(f.st.store, d))
	seat := saga.Step{
		Name:       "seat",
		CancelName: "release",
		Action: func(ctx context.Context, c saga.Call) ([]byte, error) {
			return f.hold(ctx, d, tag, participant, c)
		},
		Cancel: func(ctx context.Context, c saga.Call) ([]byte, error) {
			return nil, f.release(ctx, d, tag, participant, c)
		},
	}
	if f.delayHold {
		seat.MaxAttempts = 1
	}

	charge := func(ctx context.Context, c saga.Call) func(context.Context) ([]byte, error) {
		return func(context.Context) ([]byte, error) { return f.charge(ctx, d, c) }
	}
	return saga.Definition{
		Name: "booking",
		Steps: []saga.Step{seat, {
			Name:       "charge",
			CancelName: "refund",
			Action: func(ctx context.Context, c saga.Call) ([]byte, error) {
				return participant.Do(ctx, c, charge(ctx, c))
			},
			Cancel: func(ctx context.Context, c saga.Call) ([]byte, error) {
				return nil, participant.Cancel(ctx, c, charge(ctx, c), func(context.Context) ([]byte, error) {
					return f.refund(ctx, d, c)
				})
			},
		},
			{
				Name: "ticket",
				Action: func(ctx context.Context, _ saga.Call) ([]byte, error) {
					return f.callAirline(ctx, d, func() ([]byte, error) { return nil, f.sell(tag) })
				},
			}},
	}
}

// callAirline runs do with network latency in both directions.
func (f *flight) callAirline(ctx context.Context, d payments.Deps, do func() ([]byte, error)) ([]byte, error) {
	if err := d.Clock.Sleep(ctx, f.st.p.Network); err != nil {
		return nil, err
	}
	b, err := do()
	if late := d.Clock.Sleep(ctx, f.st.p.Network); late != nil {
		return nil, late
	}
	return b, err
}

func (f *flight) setSeat(tag, seat string) error {
	f.seat = seat
	f.st.addLine("airline", tag, "seat", "seat 12A is "+seat)
	return nil
}

func (f *flight) sell(tag string) error {
	if f.cancelled {
		f.st.addLine("airline", tag, "seat", "the flight is cancelled: no ticket")
		return &retryproof.Failure{Code: "flight-cancelled", Message: "the flight is cancelled"}
	}
	return f.setSeat(tag, "SOLD")
}

func (f *flight) hold(
	ctx context.Context, d payments.Deps, tag string, airline *saga.Participant, c saga.Call,
) ([]byte, error) {
	hold := func(context.Context) ([]byte, error) { return nil, f.setSeat(tag, "HELD") }
	if f.delayHold {
		f.delayHold = false
		f.st.addLine("network", tag, "stuck",
			"the reservation call is delayed until "+Seconds(f.st.p.LateAt).String())
		p, there := f.st.w.AddProcess("airline")
		f.st.w.Go(p, f.st.p.LateAt-f.st.w.Now(), func() {
			f.st.addLine("airline", "late", "arrive",
				"the delayed original arrives, key "+f.st.names.key(c.Key))
			_, err := saga.NewParticipant(f.st.sagaClient(f.st.store, there)).Do(background, c, hold)
			what := "done"
			if err != nil {
				what = err.Error()
				if failure, ok := errors.AsType[*retryproof.Failure](err); ok {
					what = "rejected, " + failure.Code
				}
				f.st.addLine("airline", "late", "mark",
					"the barrier is CANCELLED: "+what+", seat 12A stays "+f.seat)
			}
			f.st.setFinal("the delayed original", what)
		})
		return nil, d.Clock.Sleep(ctx, 24*time.Hour*365) // blocks until the call times out
	}

	return f.callAirline(ctx, d, func() ([]byte, error) { return airline.Do(background, c, hold) })
}

func (f *flight) release(
	ctx context.Context, d payments.Deps, tag string, airline *saga.Participant, c saga.Call,
) error {
	free := func(context.Context) ([]byte, error) { return nil, f.setSeat(tag, "FREE") }
	held := func(context.Context) ([]byte, error) { return nil, f.setSeat(tag, "HELD") }
	_, err := f.callAirline(ctx, d, func() ([]byte, error) {
		before := f.seat
		err := airline.Cancel(background, c, held, free)
		if before == f.seat {
			f.st.addLine("airline", tag, "mark",
				"no seat is held: writes a CANCELLED barrier for "+f.st.names.key(c.OriginalKey))
		}
		return nil, err
	})
	return err
}

func (f *flight) charge(ctx context.Context, d payments.Deps, c saga.Call) ([]byte, error) {
	got, err := d.PSP.Charge(ctx, psp.ChargeRequest{
		Key:       c.OriginalKey,
		Reference: string(c.SagaID),
		Amount:    f.st.p.Amount,
		Currency:  currency,
		Method:    method,
	})
	switch {
	case err != nil:
		return nil, err
	case got.State == psp.Declined:
		return nil, &retryproof.Failure{Code: "card-declined", Message: "the card was declined"}
	}

	return []byte(got.ID), nil
}

func (f *flight) refund(ctx context.Context, d payments.Deps, c saga.Call) ([]byte, error) {
	id, _ := c.Result("charge")
	_, err := d.PSP.Refund(ctx, psp.RefundRequest{
		Key:       c.Key,
		Reference: string(c.SagaID) + ":refund",
		ChargeID:  string(id),
		Payment:   string(c.SagaID),
		Amount:    f.st.p.Amount,
		Currency:  currency,
	})
	return nil, err
}

// book sends the phone's booking request to a server, which starts or resumes the booking saga and
// runs it as far as possible.
func (f *flight) book(tag, server string) {
	st, sent := f.st, f.st.w.Now()
	st.addLine("phone", tag, "tap",
		fmt.Sprintf("sends %s: seat 12A, %s, key K1", tag, dollars(st.p.Amount)))
	p, r := f.runner(server, tag)
	st.w.Go(p, st.p.Network, func() {
		st.addLine(server, tag, "start", "starts or resumes saga book_7, whose ID is derived from K1")
		rec, err := r.Start(background, saga.Start{ID: bookingID, Name: "booking", Input: []byte("12A")})
		if err == nil {
			rec, err = r.Advance(background, bookingID)
		}
		st.recordErr(err)
		a := Response{Request: tag, At: Seconds(sent), BodyState: string(rec.State)}
		a.Status = cmp.Or(map[saga.State]int{saga.Completed: 201, saga.Compensated: 409}[rec.State], 202)
		a.Lost = st.w.Now()+st.p.Network > sent+st.p.ClientTimeout
		st.recordResponse(server, step{}, a, "")
	})
}

// recordFinals adds the final state of the booking saga, the seat and any refunds to the scenario's
// result.
func (f *flight) recordFinals() {
	rec, err := saga.In(f.st.store).Read(background, bookingID)
	f.st.recordErr(err)
	state, log := "none", []string{}
	if rec != nil {
		state = string(rec.State)
		for _, e := range rec.Log {
			log = append(log, f.st.names.show(e.Key)+" "+string(e.State))
		}
	}

	var back []string
	for _, r := range f.st.w.Processor().Refunds() {
		back = append(back,
			fmt.Sprintf("%s (%s) %s at %s", f.st.names.refund(r.ID), f.st.names.key(r.Key),
				amount(r.Amount), at(r.At)))
	}

	if len(back) > 0 {
		f.st.setFinal("refunds", strings.Join(back, ", "))
	}

	f.st.setFinal("the saga", state)
	f.st.setFinal("seat 12A", f.seat)
	f.st.setFinal("the saga's log", strings.Join(log, ", "))
}
