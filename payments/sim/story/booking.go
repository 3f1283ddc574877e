package story

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

// bookingScope identifies the saga by the client's idempotency key.
var bookingScope = retrytype.Scope{Endpoint: "bookings", Caller: buyer, Key: keyK1}

// booking is the state of a saga.
type booking struct{ ChargeID string }

type (
	bookingStep = saga.Step[*store.Tx, booking]
	bookingCall = func(ctx context.Context, key string, b booking) (string, error)
)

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
	// latest is the server that was started last.
	latest *bookingServer
}

// bookingServer is a simulated server that runs the booking saga.
type bookingServer struct {
	*flight
	server
	// tag labels the server's lines in the timeline.
	tag         string
	runner      *sagaRunner
	participant *saga.Participant
}

// addServer starts a server. Its saga holds the seat, charges the card and issues the ticket.
func (f *flight) addServer(name, tag string) *bookingServer {
	st, s := f.st, &bookingServer{flight: f, tag: tag}
	s.p, s.d = st.w.AddProcess(name)
	s.participant = st.participant(s.d)

	seat := s.step("seat", s.hold).Undo(s.step("release", s.release))
	if f.delayHold {
		seat = seat.AbandonAfter(0)
	}
	s.runner = st.defineSaga(st.sagaClient(s.d.DB, s.d), "booking",
		seat,
		s.step("charge", s.charge).Undo(s.step("refund", s.refund)),
		s.step("ticket", s.sell),
	)

	f.latest = s
	return s
}

// step returns a step whose calls appear in the timeline.
func (s *bookingServer) step(name string, call bookingCall) bookingStep {
	return s.st.sagaStep("book_7", name, func(ctx context.Context, key string, b booking) (string, error) {
		s.st.addLine("saga log", s.tag, "log", "book_7:%s is claimed, before the call", name)
		reply, err := call(ctx, key, b)

		outcome := choose(err == nil, "succeeds", "has an unknown outcome")
		if _, rejected := errors.AsType[*retryproof.Failure](err); rejected {
			outcome = "is rejected"
		}
		s.st.addLine("saga log", s.tag, "log", "book_7:%s %s", name, outcome)
		return reply, err
	})
}

// sagaStep returns a saga step that runs call, and may repeat it because the provider deduplicates by
// key. If call returns the ID of a charge, the step stores that ID in the saga's state. The timeline
// shows the step's key as sagaName:name.
func (st *stage) sagaStep(sagaName, name string, call bookingCall) bookingStep {
	return saga.Call(name, saga.Operation[*store.Tx, booking, string]{
		Call: func(ctx context.Context, key string, b booking) (string, error) {
			if st.names.find(key) == "" {
				st.names.register(sagaName+":"+name, key)
			}
			return call(ctx, key, b)
		},
		Commit: func(_ context.Context, _ *store.Tx, b booking, chargeID string) (booking, error) {
			return booking{ChargeID: cmp.Or(chargeID, b.ChargeID)}, nil
		},
		Repeat:    retryproof.Within(23 * time.Hour),
		SendsOnce: true,
		Timeout:   st.p.Deadline,
	})
}

// sagaRunner is a saga in one process. Like an AWS Lambda function, that process runs its client's
// tasks only when it is invoked.
type sagaRunner struct {
	st     *stage
	client *retryproof.Client[*store.Tx]
	saga   *saga.Saga[*store.Tx, booking]
}

// defineSaga defines a saga on client and returns its runner. It also stops the timeline from
// describing database calls as payments.
func (st *stage) defineSaga(client *retryproof.Client[*store.Tx], name string, steps ...bookingStep) *sagaRunner {
	st.runsSagas = true
	defined, err := saga.Define(client, name, steps...)
	st.recordErr(err)
	return &sagaRunner{st: st, client: client, saga: defined}
}

// advance starts the saga unless it exists, runs it as far as possible and returns its status.
func (r *sagaRunner) advance(scope retrytype.Scope) saga.Status {
	err := r.client.Transact(background, func(ctx context.Context, tx *store.Tx) error {
		_, err := r.saga.Start(ctx, tx, scope, booking{})
		return err
	})
	r.st.recordErr(err)

	r.runDue()
	return r.get(scope).Status
}

// runDue runs the steps that are due, and those that follow them.
func (r *sagaRunner) runDue() {
	for ran := true; ran; {
		ran = false
		for _, task := range extend.Tasks(r.client) {
			if strings.HasPrefix(task.Name, "recover:") {
				n, err := task.RunOnce(background)
				r.st.recordErr(err)
				ran = ran || n > 0
			}
		}
	}
}

func (r *sagaRunner) get(scope retrytype.Scope) saga.Record[booking] {
	record, err := r.saga.Get(background, r.saga.ID(scope))
	r.st.recordErr(err)
	return record
}

// sagaClient returns a client on db for the sagas and barriers of the process that owns d.
func (st *stage) sagaClient(db store.DB, d payments.Deps) *retryproof.Client[*store.Tx] {
	config := retryproof.Config{Service: "sagas", ClockSkew: st.p.Margin, Logger: d.Logger, Clock: d.Clock, Rand: d.Rand}
	client, err := retryproof.New(store.Portable(db), config)
	st.recordErr(err)
	return client
}

// participant returns the barriers of the process that has the dependencies d.
func (st *stage) participant(d payments.Deps) *saga.Participant {
	participant, err := saga.NewParticipant(st.sagaClient(st.store, d))
	st.recordErr(err)
	return participant
}

// callAirline runs do with network latency in both directions. The airline returns no data.
func (s *bookingServer) callAirline(ctx context.Context, do func() error) (string, error) {
	if err := s.d.Clock.Sleep(ctx, s.st.p.Network); err != nil {
		return "", err
	}
	err := do()
	return "", cmp.Or(s.d.Clock.Sleep(ctx, s.st.p.Network), err)
}

// effect is an action that a saga participant, here the airline, runs behind its barrier. The barrier
// is a record that keeps the action from running once it has been completed or canceled.
type effect = func(context.Context) ([]byte, error)

// setSeat returns the effect that changes the state of the seat.
func (s *bookingServer) setSeat(state string) effect {
	return func(context.Context) ([]byte, error) {
		s.seat = state
		s.st.addLine("airline", s.tag, "seat", "seat 12A is %s", state)
		return nil, nil
	}
}

// sell is the saga step that issues the ticket. The airline rejects it if the flight is cancelled.
func (s *bookingServer) sell(ctx context.Context, _ string, _ booking) (string, error) {
	return s.callAirline(ctx, func() error {
		if s.cancelled {
			s.st.addLine("airline", s.tag, "seat", "the flight is cancelled: no ticket")
			return &retryproof.Failure{Code: "flight-cancelled", Message: "the flight is cancelled"}
		}
		_, err := s.setSeat("SOLD")(ctx)
		return err
	})
}

// hold is the saga step that reserves the seat. With delayHold, its first call times out and
// reaches the airline only later.
func (s *bookingServer) hold(ctx context.Context, key string, _ booking) (string, error) {
	if s.delayHold {
		s.delayHold = false
		s.holdLate(key)
		return "", s.d.Clock.Sleep(ctx, 24*time.Hour*365) // blocks until the call times out
	}

	return s.callAirline(ctx, func() error {
		_, err := s.participant.Do(background, key, s.setSeat("HELD"))
		return err
	})
}

// holdLate makes the reservation with the given key reach the airline at Params.LateAt, and records
// the airline's response. If the saga has released the seat by then, the airline rejects the
// reservation, because the release has left a record of its cancellation (the barrier).
func (s *bookingServer) holdLate(key string) {
	st := s.st
	st.addLine("network", s.tag, "stuck", "the reservation call is delayed until %s", Seconds(st.p.LateAt))

	p, airline := st.w.AddProcess("airline")
	st.w.Go(p, st.p.LateAt-st.w.Now(), func() {
		st.addLine("airline", "late", "arrive", "the delayed original arrives, key %s", st.names.key(key))
		_, err := st.participant(airline).Do(background, key, s.setSeat("HELD"))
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

// release is the saga step that undoes hold. If no reservation has arrived, the airline stores a
// barrier instead: a record that rejects the reservation if it arrives later.
func (s *bookingServer) release(ctx context.Context, _ string, _ booking) (string, error) {
	return s.callAirline(ctx, func() error {
		before := s.seat
		err := s.participant.Cancel(background, saga.UndoneKey(ctx), s.setSeat("HELD"), s.setSeat("FREE"))
		if before == s.seat {
			s.st.addLine("airline", s.tag, "mark", "no seat is held: writes a CANCELLED barrier for %s",
				s.st.names.key(saga.UndoneKey(ctx)))
		}
		return err
	})
}

// charge is the saga step that charges the card. It returns the ID of the charge, or a final
// failure if the card is declined.
func (s *bookingServer) charge(ctx context.Context, key string, _ booking) (string, error) {
	got, err := s.d.PSP.Charge(ctx, s.st.chargeRequest(key, "book_7"))
	if err == nil && got.State == psp.Declined {
		return "", &retryproof.Failure{Code: "card-declined", Message: "the card was declined", Reference: got.ID}
	}
	return got.ID, err
}

// refund is the saga step that undoes the charge.
func (s *bookingServer) refund(ctx context.Context, key string, b booking) (string, error) {
	_, err := s.d.PSP.Refund(ctx, psp.RefundRequest{
		Key:       key,
		Reference: "book_7:refund",
		ChargeID:  b.ChargeID,
		Payment:   "book_7",
		Amount:    s.st.p.Amount,
		Currency:  currency,
	})
	return "", err
}

// startBooking sends the phone's first booking request (A1) for flight f, and returns f.
func (st *stage) startBooking(f *flight) *flight {
	f.st, f.seat = st, "FREE"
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
			state := s.runner.advance(bookingScope)
			a.Status = cmp.Or(map[saga.Status]int{saga.Completed: 201, saga.Undone: 409}[state], 202)
			a.BodyState = string(state)
		})
	})
}

// finish runs the simulation until the saga has ended. t is the time of the scenario's last action,
// such as the phone's retry. finish then adds the final state of the saga, the seat and any refunds to
// the scenario's result.
func (f *flight) finish(t time.Duration) {
	st, p := f.st, f.st.p
	st.runUntil(t + 2*p.Deadline + 6*p.Network + 4*p.PSPLatency + 5*time.Second)

	if refunds := st.w.Processor().Refunds(); len(refunds) > 0 {
		st.setFinal("refunds", listOf(refunds, func(r emulator.RefundRecord) string {
			return fmt.Sprintf("%s (%s) %s at %s", st.names.refund(r.ID), st.names.key(r.Key),
				dollars(r.Amount), at(r.At))
		}))
	}

	var record saga.Record[booking]
	st.w.Go(f.latest.p, 0, func() { record = f.latest.runner.get(bookingScope) })
	st.runUntil(st.w.Now() + time.Second)

	reached := slices.DeleteFunc(record.Steps, func(s saga.StepRecord) bool { return s.State == "" })
	st.setFinal("the saga", record.Status)
	st.setFinal("seat 12A", f.seat)
	st.setFinal("the saga's log", listOf(reached, func(s saga.StepRecord) string {
		return s.Name + " " + string(s.State)
	}))
}
