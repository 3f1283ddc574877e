package story

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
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

// bookingServer is a simulated server that runs the booking saga.
type bookingServer struct {
	*flight
	server
	// tag labels the server's lines in the timeline.
	tag         string
	runner      *saga.Runner
	participant *saga.Participant
}

// addServer starts a server. Its saga holds the seat, charges the card and issues the ticket.
func (f *flight) addServer(name, tag string) *bookingServer {
	st, s := f.st, &bookingServer{flight: f, tag: tag}
	s.p, s.d = st.w.AddProcess(name)
	client := st.sagaClient(s.d.DB, s.d)
	client.AddObserver(s)

	s.participant = saga.NewParticipant(st.sagaClient(st.store, s.d))
	seat := saga.Step{Name: "seat", Action: s.hold, CancelName: "release", Cancel: s.release}
	if f.delayHold {
		seat.MaxAttempts = 1
	}
	s.runner = st.sagaRunner(client, "booking", seat,
		saga.Step{Name: "charge", Action: s.charge, CancelName: "refund", Cancel: s.refund},
		saga.Step{Name: "ticket", Action: s.sell})
	return s
}

// sagaRunner returns a runner for the saga with the given name and steps.
func (st *stage) sagaRunner(client *retryproof.Client[*store.Tx], name string, steps ...saga.Step) *saga.Runner {
	config := saga.Config{CallTimeout: st.p.Deadline, MinBackoff: time.Millisecond}
	r, err := saga.New(client, config, saga.Definition{Name: name, Steps: steps})
	st.recordErr(err)
	return r
}

// advanceSaga starts or resumes a saga, runs it as far as possible and returns its state.
func (st *stage) advanceSaga(r *saga.Runner, start saga.Start) saga.State {
	rec, err := r.Start(background, start)
	if err == nil {
		rec, err = r.Advance(background, start.ID)
	}
	st.recordErr(err)
	return rec.State
}

// sagaClient returns a client on db for the sagas and barriers of the process that owns d.
func (st *stage) sagaClient(db store.DB, d payments.Deps) *retryproof.Client[*store.Tx] {
	config := retryproof.Config{Service: "sagas", ClockSkew: st.p.Margin, Logger: d.Logger, Clock: d.Clock, Rand: d.Rand}
	client, err := retryproof.New(store.Portable(db), config)
	st.recordErr(err)
	return client
}

// Observe adds the saga's progress, such as a started or compensated step, to the timeline.
func (s *bookingServer) Observe(o retryproof.Observation) {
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
		what = s.st.names.show(o.ID) + " " + what
	}
	s.st.addLine("saga log", s.tag, "log", "%s", what)
}

// callAirline runs do with network latency in both directions. The airline returns no data.
func (s *bookingServer) callAirline(ctx context.Context, do func() error) ([]byte, error) {
	if err := s.d.Clock.Sleep(ctx, s.st.p.Network); err != nil {
		return nil, err
	}
	err := do()
	return nil, cmp.Or(s.d.Clock.Sleep(ctx, s.st.p.Network), err)
}

// effect is an action that a saga participant runs behind its barrier.
type effect = func(context.Context) ([]byte, error)

// setSeat returns the effect that changes the state of the seat.
func (s *bookingServer) setSeat(state string) effect {
	return func(context.Context) ([]byte, error) {
		s.seat = state
		s.st.addLine("airline", s.tag, "seat", "seat 12A is %s", state)
		return nil, nil
	}
}

func (s *bookingServer) sell(ctx context.Context, _ saga.Call) ([]byte, error) {
	return s.callAirline(ctx, func() error {
		if s.cancelled {
			s.st.addLine("airline", s.tag, "seat", "the flight is cancelled: no ticket")
			return &retryproof.Failure{Code: "flight-cancelled", Message: "the flight is cancelled"}
		}
		_, err := s.setSeat("SOLD")(ctx)
		return err
	})
}

func (s *bookingServer) hold(ctx context.Context, c saga.Call) ([]byte, error) {
	if s.delayHold {
		s.delayHold = false
		s.holdLate(c)
		return nil, s.d.Clock.Sleep(ctx, 24*time.Hour*365) // blocks until the call times out
	}

	return s.callAirline(ctx, func() error {
		_, err := s.participant.Do(background, c, s.setSeat("HELD"))
		return err
	})
}

// holdLate makes the reservation c reach the airline at Params.LateAt.
func (s *bookingServer) holdLate(c saga.Call) {
	st := s.st
	st.addLine("network", s.tag, "stuck", "the reservation call is delayed until %s", Seconds(st.p.LateAt))

	p, airline := st.w.AddProcess("airline")
	st.w.Go(p, st.p.LateAt-st.w.Now(), func() {
		st.addLine("airline", "late", "arrive", "the delayed original arrives, key %s", st.names.key(c.Key))
		_, err := saga.NewParticipant(st.sagaClient(st.store, airline)).Do(background, c, s.setSeat("HELD"))
		what := "done"
		if err != nil {
			what = err.Error()
			if failure, ok := errors.AsType[*retryproof.Failure](err); ok {
				what = "rejected, " + failure.Code
			}
			st.addLine("airline", "late", "mark", "the barrier is CANCELLED: %s, seat 12A stays %s", what, s.seat)
		}
		st.setFinal("the delayed original", what)
	})
}

func (s *bookingServer) release(ctx context.Context, c saga.Call) ([]byte, error) {
	return s.callAirline(ctx, func() error {
		before := s.seat
		err := s.participant.Cancel(background, c, s.setSeat("HELD"), s.setSeat("FREE"))
		if before == s.seat {
			s.st.addLine("airline", s.tag, "mark", "no seat is held: writes a CANCELLED barrier for %s",
				s.st.names.key(c.OriginalKey))
		}
		return err
	})
}

// chargeCard returns the effect that charges the card and returns the charge's ID.
func (s *bookingServer) chargeCard(c saga.Call) effect {
	return func(ctx context.Context) ([]byte, error) {
		got, err := s.d.PSP.Charge(ctx, s.st.chargeRequest(c.OriginalKey, string(c.SagaID)))
		if err == nil && got.State == psp.Declined {
			return nil, &retryproof.Failure{Code: "card-declined", Message: "the card was declined"}
		}
		return []byte(got.ID), err
	}
}

func (s *bookingServer) charge(ctx context.Context, c saga.Call) ([]byte, error) {
	return s.participant.Do(ctx, c, s.chargeCard(c))
}

func (s *bookingServer) refund(ctx context.Context, c saga.Call) ([]byte, error) {
	return nil, s.participant.Cancel(ctx, c, s.chargeCard(c), func(ctx context.Context) ([]byte, error) {
		id, _ := c.Result("charge")
		_, err := s.d.PSP.Refund(ctx, psp.RefundRequest{
			Key:       c.Key,
			Reference: string(c.SagaID) + ":refund",
			ChargeID:  string(id),
			Payment:   string(c.SagaID),
			Amount:    s.st.p.Amount,
			Currency:  currency,
		})
		return nil, err
	})
}

// startBooking sends the phone's first booking request (A1) for flight f, and returns f.
func (st *stage) startBooking(f *flight) *flight {
	f.st, f.seat = st, "FREE"
	st.names.register("book_7", string(bookingID))
	f.book(0, "api-1", "A1")
	return f
}

// book sends the phone's booking request to a server at the given time. The server starts or resumes
// the booking saga and runs it as far as possible.
func (f *flight) book(at time.Duration, node, tag string) {
	st := f.st
	st.runAt(at, func() {
		s := f.addServer(node, tag)
		what := fmt.Sprintf("sends %s: seat 12A, %s, key K1", tag, dollars(st.p.Amount))
		st.call(request{tag: tag}, s.p, what, func(a *Response) {
			st.addLine(node, tag, "start", "starts or resumes saga book_7, whose ID is derived from K1")
			state := st.advanceSaga(s.runner, saga.Start{ID: bookingID, Name: "booking", Input: []byte("12A")})
			a.Status = cmp.Or(map[saga.State]int{saga.Completed: 201, saga.Compensated: 409}[state], 202)
			a.BodyState = string(state)
		})
	})
}

// finish runs the simulation until the saga, whose last step starts at t, has ended. It adds the
// final state of the saga, the seat and any refunds to the scenario's result.
func (f *flight) finish(t time.Duration) {
	st, p := f.st, f.st.p
	st.runUntil(t + 2*p.Deadline + 6*p.Network + 4*p.PSPLatency + 5*time.Second)

	if refunds := st.w.Processor().Refunds(); len(refunds) > 0 {
		st.setFinal("refunds", listOf(refunds, func(r emulator.RefundRecord) string {
			return fmt.Sprintf("%s (%s) %s at %s", st.names.refund(r.ID), st.names.key(r.Key),
				amount(r.Amount), at(r.At))
		}))
	}

	rec, err := saga.Read(background, st.store, bookingID)
	st.recordErr(err)
	rec = cmp.Or(rec, &saga.Record{State: "none"})
	st.setFinal("the saga", rec.State)
	st.setFinal("seat 12A", f.seat)
	st.setFinal("the saga's log", listOf(rec.Log, func(e saga.Entry) string {
		return st.names.show(e.Key) + " " + string(e.State)
	}))
}
