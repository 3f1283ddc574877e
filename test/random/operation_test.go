package random

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// An order is the input of a job.
type order struct {
	Job    string
	Amount int
	Tip    int
}

// orderWithoutTip is the input in a release that precedes the added field.
type orderWithoutTip struct {
	Job    string
	Amount int
}

// input is the input type of either release.
type input[In any] interface {
	toOrder() order
	fromOrder(order) (In, error)
}

func (o order) toOrder() order { return o }

func (order) fromOrder(o order) (order, error) { return o, nil }

func (o orderWithoutTip) toOrder() order { return order{Job: o.Job, Amount: o.Amount} }

func (orderWithoutTip) fromOrder(o order) (orderWithoutTip, error) {
	if o.Tip != 0 {
		return orderWithoutTip{}, errors.New("this release takes no tips")
	}
	return orderWithoutTip{Job: o.Job, Amount: o.Amount}, nil
}

// runner is a retryproof.Runner of either release.
type runner interface {
	do(context.Context, retrytype.Scope, order, ...retryproof.DoOption) (string, error)
	start(context.Context, store.DB, retrytype.Scope, order, ...retryproof.StartOption) (duplicate bool, _ error)
	restore(context.Context, retrytype.Scope, order, time.Time) (bool, error)
	serve(*idempotency.Keys[store.DB], settings) http.Handler

	Void(context.Context, retrytype.Scope) (string, retryproof.Info, error)
	Reschedule(context.Context, store.DB, retrytype.Scope, ...retryproof.StartOption) error
	Cancel(context.Context, store.DB, retrytype.Scope) error
	Report(context.Context, retrytype.ID, retryproof.Report[*receipt]) (retryproof.ReportResult, error)
	Resolve(context.Context, retrytype.ID, retryproof.Resolution[*receipt]) error
}

type typedRunner[In input[In]] struct {
	*retryproof.Runner[store.DB, In, *receipt, string]
	zero In
}

// define defines the operation that calls a provider.
func define[In input[In]](r *replica, p *provider) runner {
	w := r.world
	jobOf := func(in In) *job { return w.job(in.toOrder().Job) }

	op := retryproof.Operation[store.DB, In, *receipt, string]{
		Repeat:    p.repeat(r),
		SearchLag: p.searchLag,
		SendsOnce: p.sendsOnce(),
		Call: func(ctx context.Context, key string, in In) (*receipt, error) {
			return p.call(ctx, r, key, in.toOrder())
		},
		Commit: func(ctx context.Context, tx store.DB, in In, reply *receipt) (string, error) {
			return r.commit(ctx, tx, jobOf(in), reply)
		},
		Reference:          func(reply *receipt) string { return cmp.Or(reply, &receipt{}).Reference },
		KeyFormat:          p.settings.keyFormat,
		Timeout:            p.settings.timeout,
		KeepForever:        p.settings.keepForever,
		TombstoneRetention: p.settings.tombstones,
		Recovery:           p.settings.recovery,
	}
	if p.hasAccounts() {
		op.Destination = func(in In) string { return strings.TrimRight(jobOf(in).scope.Caller, "0123456789") }
	}
	if p.settings.checksReply {
		op.CheckReply = func(in In, reply *receipt) error {
			if o := in.toOrder(); reply.Amount != o.Amount+o.Tip {
				return errors.New("the amounts differ")
			}
			return nil
		}
	}
	if w.has(addedHooks) && !r.old {
		op.Version, op.OtherVersions = 1, []int{0}
	}
	if p.searchable {
		op.Lookup = func(ctx context.Context, key string, _ In) (*receipt, error) { return p.lookup(ctx, key) }
	}
	if p.settings.lateIsFine {
		op.CallAfterRestore = op.Call
		op.CallAgainIfHeld = op.Repeat.Window() > 0
	}
	if w.has(reservations) && !r.lacks(addedHooks) {
		op.Prepare = func(ctx context.Context, tx store.DB, in In) error { return r.prepare(ctx, tx, jobOf(in)) }
		op.Abort = func(ctx context.Context, tx store.DB, in In, _ *retryproof.Failure) error {
			return r.abort(ctx, tx, jobOf(in))
		}
	}
	if p.settings.redacts {
		op.Redact = func(in In) In { return must(in.fromOrder(order{Job: in.toOrder().Job})) }
	}

	name := p.name
	if w.has(renames) && !r.old {
		name, op.RenamedFrom = p.name+"-v2", p.name
	}
	return typedRunner[In]{Runner: must(retryproof.Define(r.client, name, op))}
}

func (t typedRunner[In]) do(ctx context.Context, scope retrytype.Scope, o order, opts ...retryproof.DoOption) (string, error) {
	in, err := t.zero.fromOrder(o)
	if err != nil {
		return "", err
	}
	return t.Do(ctx, scope, in, opts...)
}

func (t typedRunner[In]) start(
	ctx context.Context, tx store.DB, scope retrytype.Scope, o order, opts ...retryproof.StartOption,
) (duplicate bool, _ error) {
	in, err := t.zero.fromOrder(o)
	if err != nil {
		return false, err
	}
	result, err := t.Start(ctx, tx, scope, in, opts...)
	return result.Duplicate, err
}

func (t typedRunner[In]) restore(ctx context.Context, scope retrytype.Scope, o order, sentAt time.Time) (bool, error) {
	in, err := t.zero.fromOrder(o)
	if err != nil {
		return false, err
	}
	return restore.Request(ctx, t.Runner, scope, in, sentAt)
}

func (t typedRunner[In]) serve(keys *idempotency.Keys[store.DB], s settings) http.Handler {
	decode := func(_ *http.Request, _ retrytype.Scope, o order) (In, error) { return t.zero.fromOrder(o) }
	route := idempotency.Serve(keys, t.Runner, decode, s.route...)
	if !s.customRendered {
		return route
	}

	route.Render = func(_ In, out string) idempotency.Response {
		return idempotency.Response{Status: http.StatusCreated, Body: []byte(out)}
	}
	route.Failed = func(In, *retryproof.Failure) idempotency.Response {
		return idempotency.Response{Status: http.StatusPaymentRequired}
	}
	route.Pending = func(In, retrytype.ID) idempotency.Response { return idempotency.Response{} }
	return route
}
