package retryproof

// This file adapts the typed functions of an Operation to the engine.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// decodeInput returns the input that an operation's first attempt stored. A retry's own input is not
// used: it may differ in fields that the fingerprint does not cover, and providers reject an
// idempotency key that is reused with different parameters. Each function gets its own copy, as it
// would after a crash.
func decodeInput[In any](data []byte) (In, error) {
	in, err := codec.Decode[In](data)
	if err != nil {
		err = fmt.Errorf("%w: input: %w", engine.ErrUnreadable, err)
	}
	return in, err
}

// providerKey returns the idempotency key that Operation.Call and Lookup receive for a request.
func (r *Runner[Tx, In, Reply, Out]) providerKey(id retrytype.ID) string {
	return r.op.KeyFormat.Derive(r.client.db.ID().Name(id.Sub(r.name)))
}

var errNoRepeat = errors.New("the provider call cannot be repeated safely because Operation.RetryFor " +
	"is zero or has elapsed, it needs the client's request, or the database has lost commits")

// call runs Operation.Call, or reuses a reply saved by an earlier attempt, and returns the outcome.
// If repeat is set, it returns errNoRepeat instead of calling when Operation.RetryFor is zero or
// has elapsed. values is core.Options.Values, or nil.
func (r *Runner[Tx, In, Reply, Out]) call(ctx, values context.Context, g engine.Guard, repeat bool) (engine.Finding, error) {
	if g.SavedReply != nil {
		return r.restore(g.SavedReply)
	}
	window := min(r.op.RetryFor, g.RetryFor) // an earlier release may not have sent the key
	call, s := r.op.Call, r.client.control.Scheduler
	if err := s.Open(ctx); err != nil { // the claim may have been the first write after a failover
		return engine.Finding{}, err
	}
	if repeat && s.RequiresCheck() && s.Lost(g.CreatedAt) {
		call = r.op.CallAfterRestore
	}
	if repeat && (call == nil || window == 0 || clock.TooLate(g.CreatedAt.Add(window), r.client.config.Clock.Now())) {
		return engine.Finding{}, errNoRepeat
	}

	in, err := decodeInput[In](g.Input)
	if err != nil {
		return engine.Finding{}, err
	}
	if values != nil {
		ctx = core.WithValuesOf(ctx, ctx, values)
	}

	ctx, end := r.startSpan(r.withTrace(ctx, g), "call", g.ID)
	reply, err := call(withAttempt(ctx, g, g.State, repeat), r.providerKey(g.ID), in)
	end(err)
	return r.finding("call", reply, err)
}

// query makes one background attempt at the unfinished operation g. If its outcome is unknown, query
// repeats Operation.Call if that is safe, and falls back to Operation.Lookup.
func (r *Runner[Tx, In, Reply, Out]) query(ctx context.Context, g engine.Guard) (engine.Finding, error) {
	if f, err := r.client.followCaller(ctx, g.Scope); err != nil {
		return f, &core.NoEffect{Err: err}
	}
	if g.State == engine.Pending {
		return r.firstCall(ctx, g)
	}

	var f engine.Finding
	callErr := errNoRepeat
	if r.rerun != engine.RerunAlways || g.SavedReply != nil {
		callCtx, cancel := r.client.config.Clock.WithTimeout(ctx, r.op.Recovery.Timeout/2)
		defer cancel()

		f, callErr = r.call(callCtx, nil, g, true)
		unreadable := r.op.Lookup == nil && errors.Is(callErr, engine.ErrUnreadable)
		if callErr == nil || unreadable || core.IsStated[*WaitError](callErr) || retrytype.CodeOf(callErr) == retrytype.CodeRateLimited {
			return f, callErr // a lookup would add nothing, or be rejected too
		}
	}
	if last := g.LastError(); r.op.Lookup == nil && last != "" && errors.Is(callErr, errNoRepeat) {
		if g.Interrupted() > 0 || r.client.control.Scheduler.Lost(g.CreatedAt) { // last may be an earlier rejection
			last = "an attempt may have taken effect without recording its result"
		}
		const suffix = " (not repeated)" // operators still need the error of the real call
		return f, errors.New(strings.TrimSuffix(last, suffix) + suffix)
	}
	if r.op.Lookup == nil {
		return f, fmt.Errorf("%w; the outcome cannot be looked up because Operation.Lookup is not set", callErr)
	}

	in, err := decodeInput[In](g.Input)
	if err != nil {
		return engine.Finding{}, err
	}
	ctx, end := r.startSpan(r.withTrace(ctx, g), "lookup", g.ID)
	reply, err := r.op.Lookup(withAttempt(ctx, g, g.State, true), r.providerKey(g.ID), in)
	if err == nil && isEmpty(reply) {
		err = errors.New("the reply is empty, which proves nothing")
	}
	end(err)
	f, err = r.finding("lookup", reply, err)
	if err != nil {
		return f, fmt.Errorf("%w; lookup: %w", callErr, err)
	}
	return f, nil
}

// isEmpty reports whether reply is what Go code commonly returns when it finds nothing.
func isEmpty[Reply any](reply Reply) bool {
	v := reflect.ValueOf(&reply).Elem()
	return v.Type().Size() > 0 && v.IsZero() || v.Kind() == reflect.Slice && v.Len() == 0
}

// finding classifies the result of Operation.Call or Operation.Lookup as a success, a permanent
// failure, or a mismatch between the provider's record and the operation's input. Any other error
// leaves the outcome unknown and is returned unchanged.
func (r *Runner[Tx, In, Reply, Out]) finding(source string, reply Reply, err error) (engine.Finding, error) {
	f := engine.Finding{Source: source, State: engine.Unknown}
	if mismatch, ok := core.Stated[*MismatchError](err); ok {
		f.Reference, f.Mismatch = retrytype.EscapeID(mismatch.Reference), mismatch.Error()
		return f, nil
	}

	if failure, ok := core.Stated[*Failure](err); ok {
		f.State, f.Reference = engine.Failed, retrytype.EscapeID(failure.Reference)
		f.Result = mustJSON(failure)
		f.Commit = withResult(r.abortHook(engine.Failed, failure), f.Result)
		f.Save = func() []byte { return mustJSON(savedReply{Failure: failure}) }
		return f, nil
	}
	if wait, ok := core.Stated[*WaitError](err); ok {
		f.WaitUntil = wait.Until
	}
	if err != nil {
		return f, err
	}

	f.State = engine.Succeeded
	if r.op.Reference != nil {
		f.Reference = retrytype.EscapeID(r.op.Reference(reply))
	}
	if r.op.Commit == nil {
		if f.Result, err = encode("result", reply); err != nil {
			return engine.Finding{}, &retrytype.Error{Code: retrytype.CodeUnknown, Message: "the external call succeeded, but its reply cannot be stored", Err: err}
		}
		return f, nil
	}
	f.Commit, f.Save = r.commitStep(reply)
	return f, nil
}

type commitFunc = func(context.Context, engine.Guard) ([]byte, error)

// commitStep returns a function that runs Operation.Commit, and one that encodes the reply so that it
// can be committed later. If Commit has modified the reply, step fails when it is rerun, as after a
// deadlock, and save returns nil. So does save if the reply would not be decoded as the same value, as
// is common for SDK types. Recovery must then query the provider again.
func (r *Runner[Tx, In, Reply, Out]) commitStep(reply Reply) (step commitFunc, save func() []byte) {
	data, _ := codec.Encode(reply)
	modified := func() bool {
		again, _ := codec.Encode(reply)
		return !bytes.Equal(data, again)
	}
	save = func() []byte {
		if data == nil || len(data) > maxValueBytes || modified() || !codec.Restores(data, reply) {
			return nil
		}
		return mustJSON(savedReply{Reply: data})
	}

	var ran atomic.Bool
	return func(ctx context.Context, g engine.Guard) ([]byte, error) {
		if ran.Swap(true) && modified() {
			return nil, errors.New("cannot rerun Operation.Commit, because it has modified its reply")
		}

		var out Out
		commit := r.hook(engine.Succeeded, func(ctx context.Context, tx Tx, in In) (err error) {
			out, err = r.op.Commit(ctx, tx, in, reply)
			return err
		})
		if err := commit(ctx, g); err != nil {
			return nil, err
		}
		return encode("result", out)
	}, save
}

func (r *Runner[Tx, In, Reply, Out]) prepareHook() engine.Hook {
	if r.op.Prepare == nil {
		return nil
	}
	return r.hook(engine.Pending, r.op.Prepare)
}

func (r *Runner[Tx, In, Reply, Out]) abortHook(state retrytype.State, failure *Failure) engine.Hook {
	if r.op.Abort == nil {
		return nil
	}
	return r.hook(state, func(ctx context.Context, tx Tx, in In) error {
		return r.op.Abort(ctx, tx, in, failure)
	})
}

// hook adapts fn, an operation's Prepare, Commit or Abort, to an engine.Hook. fn receives the
// current transaction, the stored input and a context that carries the [Attempt].
func (r *Runner[Tx, In, Reply, Out]) hook(state retrytype.State, fn func(context.Context, Tx, In) error) engine.Hook {
	return func(ctx context.Context, g engine.Guard) error {
		in, err := decodeInput[In](g.Input)
		if err != nil {
			return err
		}
		ctx, tx := r.client.onlyTx(ctx)
		return fn(withAttempt(r.withTrace(ctx, g), g, state, false), tx, in)
	}
}

// withTrace adds the trace of the operation's first request to ctx.
func (r *Runner[Tx, In, Reply, Out]) withTrace(ctx context.Context, g engine.Guard) context.Context {
	if g.Trace == "" {
		return ctx
	}
	return r.client.extractTrace(ctx, map[string]string{core.TraceParent: g.Trace})
}

// withResult returns a commitFunc that runs hook and then returns result, the bytes to store as the
// operation's result. It returns nil if hook is nil.
func withResult(hook engine.Hook, result []byte) commitFunc {
	if hook == nil {
		return nil
	}
	return func(ctx context.Context, g engine.Guard) ([]byte, error) { return result, hook(ctx, g) }
}

// savedReply is a provider's reply or failure, stored after Operation.Commit or Abort has failed,
// so that recovery can retry the transaction without contacting the provider.
type savedReply struct {
	Reply   []byte   `json:"reply,omitempty"`
	Failure *Failure `json:"failure,omitempty"`
}

func (r *Runner[Tx, In, Reply, Out]) restore(data []byte) (engine.Finding, error) {
	var reply Reply
	saved, err := codec.Decode[savedReply](data)
	if err == nil && saved.Failure == nil {
		reply, err = codec.Decode[Reply](saved.Reply)
	}

	if err != nil {
		err = fmt.Errorf("%w: reply: %w", engine.ErrUnreadable, err)
	} else if saved.Failure != nil {
		err = saved.Failure
	}
	return r.finding("saved reply", reply, err)
}

// mustJSON encodes a value that holds only strings and bytes, which cannot fail.
func mustJSON(v any) []byte {
	data, _ := json.Marshal(v)
	return data
}
