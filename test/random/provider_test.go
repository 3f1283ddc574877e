package random

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A provider is an external service, together with the shop's client for it.
type provider struct {
	world *world
	name  string

	window     time.Duration // how long the shop may rely on its deduplication; zero if it has none
	maxCalls   int           // the shop accepts this many effects; zero if it accepts no copy
	searchable bool
	indexDelay time.Duration // how long its search takes to show an effect
	searchLag  time.Duration // what the shop declares; zero if nothing
	resends    bool          // its SDK sends again after a broken connection
	workers    chan struct{} // limits its concurrency; nil if nothing does
	latency    time.Duration
	settings   operationSettings

	manyTenants bool // a backlog of theirs is planned

	down       spell
	searchDown spell
	background atomic.Int64 // the calls that have or wait for a worker, except those of clients' requests

	mu    sync.Mutex
	byKey map[string]*effect
}

// Together, these stay below the minute that the library allows a search by default.
const (
	longestTransit    = 30 * time.Second
	longestIndexDelay = 25 * time.Second
)

func (w *world) newProvider(name string) *provider {
	p := &provider{
		world:      w,
		name:       name,
		searchable: w.sometimes(lookups, 70) || w.has(wrongStatement),
		indexDelay: setting(w, laggingSearch, w.faultDuration(longestIndexDelay)),
		latency:    oneOf(w, 20*time.Millisecond, 200*time.Millisecond, 500*time.Millisecond),
		settings:   w.chooseOperationSettings(),
		byKey:      map[string]*effect{},
	}
	if p.searchable && w.sometimes(declaredLag, 80) || w.has(wrongStatement) {
		if w.has(longLags) && !w.has(viaMiddleware) { // the middleware cannot declare a lag
			p.indexDelay = 2*time.Minute + w.upTo(4*time.Minute)
		}
		shortest := setting(w, delayedCalls, longestTransit) + p.indexDelay + time.Second
		p.searchLag = oneOf(w, shortest, shortest, max(shortest, time.Minute))
	}
	if w.sometimes(deduplication, 70) {
		p.window = 23 * time.Hour
		if w.has(shortWindow) {
			p.window = time.Minute
		}
		p.resends = w.has(resendingSDK)
	} else {
		p.maxCalls = setting(w, copies, 2, 2, 3)
	}
	if w.sometimes(lowCapacity, 70) {
		p.workers = make(chan struct{}, oneOf(w, 2, 4))

		// At best, a timeout leaves room for 50 calls in the provider's queue. A backlog can fill that,
		// but the first calls of three replicas cannot, unless it has many tenants.
		timeout := cmp.Or(p.settings.timeout, w.settings.client.Timeout, 10*time.Second)
		p.latency = min(timeout/25, 500*time.Millisecond)
	}
	return p
}

// hasAccounts reports whether the provider is several destinations. One with a common capacity is not.
func (p *provider) hasAccounts() bool { return p.world.has(destinations) && p.workers == nil }

// repeat returns the rule that a replica's release has for the provider.
func (p *provider) repeat(r *replica) retryproof.Repeat {
	switch {
	case p.maxCalls > 0:
		return retryproof.UpTo(p.maxCalls)
	case p.window > 0 && !r.lacks(addedKeys):
		return retryproof.Within(p.window)
	}
	return retryproof.Never()
}

// sendsOnce reports whether the shop declares that a rejection is about the call's only send.
func (p *provider) sendsOnce() bool { return p.settings.sendsOnce && !p.resends }

// An effect is a request that a provider has carried out or declined.
type effect struct {
	job     *job
	attempt retryproof.Attempt
	key     string
	keyed   bool // key was sent as an idempotency key, and not only as a reference
	receipt receipt
	sentAt  time.Time
	shownAt time.Time // from then on, a search finds it
	readyAt time.Time // until then, it waits for the buyer
}

// A receipt is a provider's reply.
type receipt struct {
	Reference string
	Amount    int
}

func (e *effect) reply() (*receipt, error) {
	if time.Now().Before(e.readyAt) {
		return nil, &retryproof.WaitError{For: "the buyer", Until: e.readyAt}
	}
	if e.job.declined {
		return nil, &retryproof.Failure{Code: "declined", Reference: e.receipt.Reference}
	}
	return new(e.receipt), nil
}

var errRefused = errors.New("connection refused")

func isNoEffect(err error) bool {
	return errors.Is(err, errRefused) || retrytype.CodeOf(err) == retrytype.CodeRateLimited
}

func isDecline(err error) bool {
	failure, ok := errors.AsType[*retryproof.Failure](err)
	return ok && failure.Code == "declined"
}

// call is the shop's Operation.Call.
func (p *provider) call(ctx context.Context, r *replica, key string, in order) (*receipt, error) {
	if r.dead.Load() {
		return nil, errConnection
	}
	w, j := p.world, p.world.job(in.Job)
	attempt, _ := retryproof.AttemptFromContext(ctx)
	w.log(j.Job, "%s calls %s (repeat: %v)", r, p.name, attempt.Repeat)
	w.checkCall(ctx, r, j, key, in)

	w.byProviderKey.Store(key, j)

	var index int
	j.note(func(f *facts) {
		index = len(f.calls)
		f.id = attempt.ID
		f.calls = append(f.calls, call{by: r, key: key, began: time.Now()})
	})

	request := effect{
		job:     j,
		attempt: attempt,
		key:     key,
		keyed:   p.window > 0 && !r.lacks(addedKeys),
		receipt: receipt{Amount: in.Amount + in.Tip},
		sentAt:  time.Now(),
	}
	reply, result, err := p.sendWithRetries(ctx, r, request)

	// A repetition may hide the damage, so the timeout itself is the violation. A handler behind the
	// middleware has its own timeout, which the operation's calls know nothing of.
	if result == callOverloaded && j.api != viaMiddleware {
		w.violate(needlessUnknown, j, "its call timed out behind the library's other calls")
	}
	if isDecline(err) && p.settings.conclusive {
		err = &retryproof.Failure{Code: "declined", Conclusive: true}
	}

	panics := w.fault(panickingCode, 5)
	if panics || w.fault(foreignErrors, 10) {
		reply, result, err = nil, callInDoubt, r.errorOfAnotherStep(ctx)
	}

	r.maybeFail()
	w.log(j.Job, "%s: the call ends, %s (%v)", r, result, err)
	j.note(func(f *facts) {
		f.calls[index].result = result
		_, f.calls[index].waits = errors.AsType[*retryproof.WaitError](err)
		f.calls[index].ended = time.Now()
	})
	r.frozen.wait()
	if panics {
		panic(plannedPanic)
	}
	return reply, err
}

// errorOfAnotherStep returns an error that looks conclusive, but is not about the call.
func (r *replica) errorOfAnotherStep(ctx context.Context) error {
	err := oneOf[error](r.world, retryproof.NoEffect(nil), &retryproof.Failure{Code: "other"})
	if r.world.chance(50) {
		return errors.Join(err, errConnection)
	}
	return r.client.Transact(ctx, func(context.Context, store.DB) error { return err })
}

// sendWithRetries is the provider's SDK. Like real ones, it returns only its last error.
func (p *provider) sendWithRetries(ctx context.Context, r *replica, request effect) (*receipt, callResult, error) {
	reply, result, err := p.sendOverHTTP(ctx, r, request)
	if !p.resends || result != callInDoubt || !errors.Is(err, errConnection) {
		return reply, result, err
	}

	if r.dead.Load() {
		return reply, result, err // its SDK has died with it
	}

	// A broken connection often means that the provider is restarting.
	if p.world.fault(resendingSDK, 30) {
		p.down.last(100 * time.Millisecond)
	}
	reply, result, err = p.sendOverHTTP(ctx, r, request)
	switch result {
	case callRejected:
		result = callMisled
	case callCutShort, callOverloaded:
		result = callInDoubt
	}
	return reply, result, err
}

// hidesSends reports whether the SDK drops the context. Only a lookup can then reveal a resend.
func (p *provider) hidesSends() bool { return p.searchable }

// sendOverHTTP is send, reported to the context as net/http would.
func (p *provider) sendOverHTTP(ctx context.Context, r *replica, request effect) (*receipt, callResult, error) {
	reply, result, err := p.send(ctx, r, request)
	if p.hidesSends() {
		return reply, result, err
	}

	trace := httptrace.ContextClientTrace(ctx)
	trace.GetConn(p.name)
	switch {
	case errors.Is(err, errRefused):
	case errors.Is(err, errConnection), errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		trace.WroteHeaders()
	default:
		trace.WroteHeaders()
		trace.GotFirstResponseByte()
	}
	return reply, result, err
}

// send is one request over the network.
func (p *provider) send(ctx context.Context, r *replica, request effect) (*receipt, callResult, error) {
	w, j := p.world, request.job
	time.Sleep(w.upTo(20 * time.Millisecond))

	switch {
	case p.down.active(), time.Now().Before(j.rejectedUntil), j.trouble == alwaysRejected, w.fault(rejectedCalls, 25):
		return nil, callRejected, retryproof.NoEffect(errRefused)
	case j.trouble == alwaysThrottled:
		return nil, callRejected, retryproof.Throttled(30 * time.Second)
	case w.fault(throttledCalls, 15):
		return nil, callRejected, fmt.Errorf("429: %w", retryproof.Throttled(w.upTo(5*time.Second)))
	case j.trouble == alwaysFailing, w.fault(serverErrors, 12):
		return nil, callInDoubt, errors.New("500 Internal Server Error")
	case j.trouble == alwaysHanging, w.fault(hangingCalls, 12):
		if sleep(ctx, 10*time.Minute) == nil {
			w.violate(stuck, j, "its call has no deadline")
		}
		return nil, callInDoubt, context.DeadlineExceeded
	case w.fault(stalledCalls, 12):
		return p.sendLate(r, request)
	case w.fault(delayedCalls, 12):
		j.note(func(f *facts) { f.delayedSends++ })
		w.within(w.faultDuration(longestTransit), func() {
			p.accept(request)
			j.note(func(f *facts) { f.delayedSends-- })
		})
		return nil, callInDoubt, errConnection
	}

	first := len(j.seen().effects) == 0
	if !first && w.fault(rejectedRepeats, 40) {
		return nil, callInDoubt, &retryproof.Failure{Code: "conflict"}
	}
	done, result := p.process(ctx, r, request)
	if result != callReplied {
		return nil, result, ctx.Err()
	}
	unlucky := !j.rejectedUntil.IsZero() || !j.healthy && w.sometimes(lostFirstReplies, 30)
	if first && unlucky || w.fault(lostReplies, 20) {
		return nil, callInDoubt, errConnection
	}

	if time.Now().Before(done.readyAt) {
		result = callInDoubt
	}
	reply, err := done.reply()
	return reply, result, err
}

// sendLate is a request whose SDK stalls for minutes, whatever its context says.
func (p *provider) sendLate(r *replica, request effect) (*receipt, callResult, error) {
	w := p.world
	request.job.note(func(f *facts) { f.stalledCall = true })
	stall := time.Minute + w.upTo(4*time.Minute)
	w.log(request.job.Job, "%s: the call stalls for %v", r, stall)
	w.actors.Go(func() { time.Sleep(stall + time.Second) }) // the faults last until then
	time.Sleep(stall)

	if r.dead.Load() {
		return nil, callInDoubt, errConnection
	}
	reply, err := p.accept(request).reply()
	return reply, callInDoubt, err
}

// process waits for one of the provider's workers, and carries the request out.
func (p *provider) process(ctx context.Context, r *replica, request effect) (*effect, callResult) {
	w := p.world
	timeout := w.timeoutOf(request.job)

	// A call that ends early is the library's doing, unless the provider was slow.
	interrupted := func(otherwise callResult) callResult {
		deadline, _ := ctx.Deadline()
		switch {
		case r.dead.Load(), r.shutdownTimedOut():
			return callInDoubt
		case time.Now().Before(deadline), time.Since(request.sentAt) < timeout/2:
			return callCutShort
		}
		return otherwise
	}

	if w.fault(slowCalls, 25) {
		// The effect may come at any point of the call.
		before := w.faultDuration(timeout * 3 / 4)
		if sleep(ctx, before) != nil {
			return nil, interrupted(callInDoubt)
		}
		done := p.accept(request)
		if sleep(ctx, w.faultDuration(timeout/2)) != nil {
			return nil, interrupted(callInDoubt)
		}
		return done, callReplied
	}

	late := callInDoubt
	if p.workers != nil {
		// The library decides how many calls it makes in the background, but not how many clients arrive.
		rounds := int(p.background.Load())/cap(p.workers) + 1
		if time.Duration(rounds)*p.latency > timeout*9/10 {
			late = callOverloaded
		}
		if late == callOverloaded && p.hasOnlyFirstCalls() {
			late = callInDoubt
			defer w.allowIfEnded(ctx, firstCalls, request.job)
		}
		if request.job.api == viaStart || request.attempt.Repeat {
			p.background.Add(1)
			defer p.background.Add(-1)
		}

		select {
		case p.workers <- struct{}{}:
			defer func() { <-p.workers }()
		case <-ctx.Done():
			return nil, interrupted(late)
		}
	}
	done := p.accept(request)
	if sleep(ctx, p.latency) != nil {
		return nil, interrupted(late)
	}
	return done, callReplied
}

// keyMargin is how much longer than its window a provider remembers a key. It covers the longest
// time that a call can be on its way.
const keyMargin = time.Minute

// accept carries out a request, unless the provider recognizes it as a duplicate.
func (p *provider) accept(request effect) *effect {
	w := p.world
	p.mu.Lock()
	defer p.mu.Unlock()

	earlier := p.byKey[request.key]
	remembered := earlier != nil && time.Since(earlier.sentAt) < p.window+keyMargin
	if remembered && request.keyed {
		return earlier
	}

	e := &request
	e.shownAt = time.Now().Add(p.indexDelay)
	e.receipt.Reference = fmt.Sprintf("ref-%08x", w.rand.Uint32())
	if w.fault(challenges, 20) {
		e.readyAt = time.Now().Add(w.faultDuration(time.Minute))
		w.actors.Go(func() { time.Sleep(time.Until(e.readyAt)) })
	}
	if e.keyed {
		p.byKey[e.key] = e
	}
	e.job.note(func(f *facts) { f.effects = append(f.effects, e) })
	w.log(e.job.Job, "EFFECT %s at %s (declined: %v)", e.receipt.Reference, p.name, e.job.declined)

	for e.job.api != viaMiddleware && w.fault(webhooks, 40) {
		w.within(w.faultDuration(oneOf(w, 100*time.Millisecond, 30*time.Second)), func() { p.sendWebhook(e) })
	}
	return e
}

func (p *provider) sendWebhook(e *effect) {
	w := p.world

	// Like a real provider, it delivers again if the shop has not acknowledged, but not forever.
	for range 5 {
		conclusive := !time.Now().Before(e.readyAt)
		report := retryproof.Report[*receipt]{Source: "webhook"}
		report.Reply, report.Err = e.reply()
		report.EventID = fmt.Sprint(e.receipt.Reference, report.Err)
		report.Checked = w.chance(30) // the reply is that of the job's own effect

		ref := oneOf(w, e.attempt.ID, retrytype.ID(e.key))
		var result retryproof.ReportResult
		var err error
		responded := w.onReplicaAt(w.ownerOf(string(e.attempt.ID)), func(r *replica) {
			result, err = r.runners[p].Report(background, ref, report)
			_, commitFailed := r.hookFailed.Load(e.attempt.ID)
			if report.Err == nil && err != nil && (commitFailed || errors.Is(err, engine.ErrUnreadable)) {
				e.job.note(func(f *facts) { f.successRejected = true })
			}
		})
		w.log(e.job.Job, "webhook: %s (%v)", result, err)

		alwaysRecorded := !w.has(failover, restores) && !e.job.seen().hasCall(callRejected, callMisled)
		if responded && alwaysRecorded && retrytype.CodeOf(err) == retrytype.CodeNotFound {
			w.violate(wrongResponse, e.job, "Report does not find the call %s", ref)
		}
		if responded && err == nil {
			// Without a search, the decline of one copy does not show what another did; see Runner.Report.
			hasCopies := p.maxCalls > 0 && len(e.job.seen().calls) > 1
			declinesOneCopy := report.Err != nil && hasCopies && !p.searchable
			if conclusive && result != retryproof.ReportConflict && !declinesOneCopy {
				w.checkEnded(e.job, "Report")
			}
			return
		}
		time.Sleep(w.upTo(2 * time.Second))
	}
}
