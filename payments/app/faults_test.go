package app_test

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// charging runs a charge.
type charging func(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error)

// processor wraps the emulator. It counts calls, and tests can intercept charges and refunds.
type processor struct {
	*stripe.Client
	mu     sync.Mutex
	calls  map[string]int
	sent   []psp.ChargeRequest
	around func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error)
	// refunds are the refund requests, and aroundRefund intercepts them.
	refunds      []psp.RefundRequest
	aroundRefund func(ctx context.Context, r psp.RefundRequest, next refunding) (psp.Refund, error)

	misreported sync.Map // from a made-up ID to the reference that it is returned with
}

// refunding runs a refund.
type refunding func(ctx context.Context, r psp.RefundRequest) (psp.Refund, error)

func (p *processor) setRefund(f func(ctx context.Context, r psp.RefundRequest, next refunding) (psp.Refund, error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.aroundRefund = f
}

func (p *processor) refundRequests() []psp.RefundRequest {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]psp.RefundRequest(nil), p.refunds...)
}

func (p *processor) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	p.mu.Lock()
	p.calls["refund"]++
	p.refunds = append(p.refunds, r)
	around := p.aroundRefund
	p.mu.Unlock()
	next := func(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
		return p.Client.Refund(context.WithoutCancel(ctx), r)
	}
	if around == nil {
		return next(ctx, r)
	}
	return around(ctx, r, next)
}

func (p *processor) set(f func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.around = f
}

func (p *processor) count(call string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.calls[call]
}

func (p *processor) requests() []psp.ChargeRequest {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]psp.ChargeRequest(nil), p.sent...)
}

func (p *processor) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	p.mu.Lock()
	p.calls["charge"]++
	p.sent = append(p.sent, r)
	around := p.around
	p.mu.Unlock()
	// The processor completes a charge even if its caller disconnects.
	next := func(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
		return p.Client.Charge(context.WithoutCancel(ctx), r)
	}
	if around == nil {
		return next(ctx, r)
	}
	return around(ctx, r, next)
}

func (p *processor) Retrieve(ctx context.Context, id string) (psp.Charge, error) {
	if reference, ok := p.misreported.Load(id); ok {
		return psp.Charge{ID: id, Reference: reference.(string), State: psp.Succeeded}, nil
	}
	p.mu.Lock()
	p.calls["retrieve"]++
	p.mu.Unlock()
	return p.Client.Retrieve(ctx, id)
}

func (p *processor) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	p.mu.Lock()
	p.calls["find"]++
	p.mu.Unlock()
	return p.Client.Find(ctx, reference)
}

var errNoResponse = &retrytype.Error{Code: stripe.CodeNoResponse, Message: "no response"}

// silence charges the card and never responds.
func (w *world) silence(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
	if _, err := next(ctx, r); err != nil {
		return psp.Charge{}, err
	}
	return psp.Charge{}, w.hang(ctx)
}

// hang waits until the caller gives up.
func (w *world) hang(ctx context.Context) error {
	_ = w.clock.Sleep(ctx, time.Hour)
	return errNoResponse
}

// The names of the library's transactions that tests inject faults into.
const (
	opBegin      = "operation.begin"
	opTransition = "operation.transition"
	opRelease    = "operation.release"
)

var errDatabase = store.Unavailable(errors.New("injected database outage"))

// faultyDB runs hooks around each database call. An error from before rejects the call, and an
// error from after replaces its acknowledgement. op is the update's name, "read TABLE" or
// "list TABLE".
type faultyDB struct {
	store.DB
	before, after func(op string) error
}

// failing returns a database in which every call with the given name returns err.
func failing(db store.DB, name string, err error) store.DB {
	return faultyDB{DB: db, before: func(op string) error {
		if op == name {
			return err
		}
		return nil
	}}
}

func (db faultyDB) call(op string, run func() ([]store.Row, error)) ([]store.Row, error) {
	if db.before != nil {
		if err := db.before(op); err != nil {
			return nil, err
		}
	}

	rows, err := run()
	if err == nil && db.after != nil {
		err = db.after(op)
	}
	return rows, err
}

func (db faultyDB) Update(ctx context.Context, op store.Op) error {
	_, err := db.call(op.Name, func() ([]store.Row, error) { return nil, db.DB.Update(ctx, op) })
	return err
}

func (db faultyDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return db.call("read "+keys[0].Table.Name, func() ([]store.Row, error) { return db.DB.Read(ctx, keys...) })
}

func (db faultyDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return db.call("list "+l.Table.Name, func() ([]store.Row, error) { return db.DB.List(ctx, l) })
}

// useKeyStore moves the claims to a separate database, which is unavailable while *down is true.
func (w *world) useKeyStore(down *bool) {
	w.keyStore = memory.New()
	w.deps.KeyStore = faultyDB{DB: w.keyStore, before: func(string) error {
		if down != nil && *down {
			return errDatabase
		}
		return nil
	}}
}

// crash is the panic value that simulates a process crash.
type crash struct{}

// dies runs step and checks that it crashes.
func dies(w *world, step func()) {
	w.t.Helper()
	defer func() {
		if _, died := recover().(crash); !died {
			w.t.Error("the step did not reach the crash")
		}
	}()
	step()
}

// dyingQueue is the queue of a process that crashes before it acknowledges.
type dyingQueue struct{ queue.Queue }

func (dyingQueue) Ack(context.Context, ...queue.Delivery) (bool, error) { panic(crash{}) }

// flakyQueue fails some calls.
type flakyQueue struct {
	queue.Queue
	mu             sync.Mutex
	failSend       error
	finishesToFail int
	received       int
}

func (q *flakyQueue) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return q.sendOne(ctx, m) })
}

func (q *flakyQueue) sendOne(ctx context.Context, m queue.Message) error {
	q.mu.Lock()
	err := q.failSend
	q.mu.Unlock()
	if err != nil {
		return err
	}
	return q.Queue.Send(ctx, m)
}

func (q *flakyQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	got, err := q.Queue.Receive(ctx, name, limit, wait)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.received += len(got)
	return got, err
}

func (q *flakyQueue) Ack(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	q.mu.Lock()
	fail := q.finishesToFail > 0
	q.finishesToFail--
	q.mu.Unlock()
	if fail {
		return false, errors.New("the acknowledgement timed out")
	}
	return q.Queue.Ack(ctx, ds...)
}
