package random

// This file has an operation with a Repeat of Freely. Its calls are harmless, so it has its own rules:
// it ends without an operator, and exactly one of its Commit and Abort commits.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The kinds of rows of a render, besides reserved, which its Prepare writes.
const (
	rendered  = "rendered"  // by Commit, with the reply
	abandoned = "abandoned" // by Abort, with the failure's code
	givenUp   = "given up"  // beside GiveUp
)

// A rendering is the renders of one seed, and the settings of their operation.
type rendering struct {
	jobs     []*job
	maxCalls int
	settings operationSettings
}

func (w *world) planRenders() {
	if !w.has(renders) {
		return
	}
	w.rendering.maxCalls = oneOf(w, 1, 2, 3, 5)
	w.rendering.settings = w.chooseOperationSettings()

	for range oneOf(w, 4, 12) {
		j := w.newJob(renders, oneOf(w, "ann", "bob"), w.providers[0])
		j.provider = nil
		j.declined = w.sometimes(declines, 20)
		j.trouble = oneOf(w, "", "", "", alwaysFailing, alwaysHanging)
		if w.sometimes(schedules, 30) {
			j.at = time.Now().Add(w.upTo(2 * w.faultsLast))
		}
		if w.sometimes(schedules, 30) {
			j.giveUpAt = time.Now().Add(w.upTo(3 * w.faultsLast))
		}
		w.rendering.jobs = append(w.rendering.jobs, j)

		first := w.upTo(w.faultsLast)
		for _, delay := range []time.Duration{first, first + w.upTo(5*time.Second)} {
			request := oneOf(w, (*replica).startRender, (*replica).ensureRender)
			w.planRenderRequest(j, delay, request)
		}
		if w.chance(40) {
			w.planRenderRequest(j, first+w.upTo(8*time.Second), (*replica).giveUpRender)
		}
	}
}

func (w *world) planRenderRequest(j *job, delay time.Duration, request func(*replica, context.Context, *job)) {
	send := func(r *replica) {
		r.noteID(j, r.render.ID(j.scope))
		ctx := background
		if w.has(oneShard) {
			ctx = retryproof.WithShardKey(ctx, j.scope.Caller)
		}
		request(r, ctx, j)
	}
	w.agenda = append(w.agenda, appointment{delay: delay, do: func() { w.onReplicaAt(w.homeOf(j.scope.Caller), send) }})
}

func (r *replica) defineRender() {
	w, s := r.world, r.world.rendering.settings
	s.recovery.SharedLimit, s.recovery.StartOnly = w.settings.shared, r.onlyStarts()
	end := func(ctx context.Context, tx store.DB, in order, kind, value string) error {
		if err := r.write(ctx, tx, w.job(in.Job), kind, value); err != nil {
			return err
		}
		return r.maybeBreak(ctx, tx, w.job(in.Job), noteNothing)
	}

	r.render = must(retryproof.Define(r.client, "render", retryproof.Operation[store.DB, order, string, string]{
		Repeat:   retryproof.Freely(w.rendering.maxCalls),
		Timeout:  s.timeout,
		Recovery: s.recovery,
		Call:     r.callRenderer,
		Prepare: func(ctx context.Context, tx store.DB, in order) error {
			return r.write(ctx, tx, w.job(in.Job), reserved, "")
		},
		Commit: func(ctx context.Context, tx store.DB, in order, reply string) (string, error) {
			return reply, end(ctx, tx, in, rendered, reply)
		},
		Abort: func(ctx context.Context, tx store.DB, in order, failure *retryproof.Failure) error {
			return end(ctx, tx, in, abandoned, failure.Code)
		},
	}))
}

func (r *replica) startRender(ctx context.Context, j *job) {
	err := r.client.Transact(ctx, func(ctx context.Context, tx store.DB) error {
		if _, err := r.render.Start(ctx, tx, j.scope, j.order, j.item().Options...); err != nil {
			return err
		}
		return r.write(ctx, tx, j, started, "")
	})
	r.world.log(j.Job, "%s has started it: %v", r, err)
}

// ensureRender also verifies that a final result has committed.
func (r *replica) ensureRender(ctx context.Context, j *job) {
	w := r.world
	ctx, cancel := context.WithTimeout(ctx, w.faultDuration(20*time.Second))
	defer cancel()

	j.note(func(f *facts) { f.ensuring++ })
	reply, err := r.render.Ensure(ctx, j.scope, j.order, j.item().Options...)
	j.note(func(f *facts) { f.ensuring-- })

	w.log(j.Job, "%s has ensured it: %q, %v", r, reply, err)
	if w.has(failover, restores) {
		return // the result may just have been lost
	}

	v := w.view(j)
	if err == nil && !slices.Equal(v.values(rendered), []string{reply}) {
		w.violate(wrongResponse, j, "Ensure has returned %q, but Commit has written %q", reply, v.values(rendered))
	}
	failure, failed := errors.AsType[*retryproof.Failure](err)
	if failed && !slices.Equal(v.values(abandoned), []string{failure.Code}) {
		w.violate(wrongResponse, j, "Ensure has failed as %q, but Abort has written %q", failure.Code, v.values(abandoned))
	}
}

func (r *replica) giveUpRender(ctx context.Context, j *job) {
	err := r.client.Transact(ctx, func(ctx context.Context, tx store.DB) error {
		if err := r.render.GiveUp(ctx, tx, j.scope); err != nil {
			return err
		}
		return r.write(ctx, tx, j, givenUp, "")
	})
	r.world.log(j.Job, "%s has given it up: %v", r, err)
	if err == nil {
		j.note(func(f *facts) { f.canceledAt = time.Now() })
	}
}

// noteAwaitedStops is called just before the database loses commits. If those include a whole render, a waiting
// Ensure stores it again with the stop that it has read.
func (w *world) noteAwaitedStops() {
	for _, j := range w.rendering.jobs {
		if v := w.view(j); v.count(givenUp) > 0 && v.ensuring > 0 {
			j.note(func(f *facts) { f.stopSurvives = true })
		}
	}
}

// callRenderer is the operation's Call. Each call has another reply, which is its index.
func (r *replica) callRenderer(ctx context.Context, _ string, in order) (string, error) {
	if r.dead.Load() {
		return "", errConnection
	}
	w, j := r.world, r.world.job(in.Job)
	w.log(j.Job, "%s renders it", r)
	if p := w.view(j).checkRenderAttempt(r); p != nil {
		w.violate(p.rule, j, "%s", p.text)
	}
	w.checkPlace(r, j)

	var index int
	j.note(func(f *facts) {
		index = len(f.calls)
		f.calls = append(f.calls, call{by: r, began: time.Now()})
	})
	result, err := r.talkToRenderer(ctx, j)

	r.maybeFail()
	w.log(j.Job, "%s: the call ends, %s (%v)", r, result, err)
	j.note(func(f *facts) {
		f.calls[index].result = result
		f.calls[index].returnedNil = err == nil
	})
	r.frozen.wait()
	if err != nil {
		return "", err
	}
	return fmt.Sprint(index), nil
}

func (r *replica) talkToRenderer(ctx context.Context, j *job) (callResult, error) {
	w := r.world
	time.Sleep(w.upTo(1500 * time.Millisecond)) // a reply can win the race with GiveUp

	switch {
	case w.fault(rejectedCalls, 25):
		return callRejected, retryproof.NoEffect(errRefused)
	case w.fault(throttledCalls, 15):
		return callRejected, retryproof.Throttled(w.upTo(5 * time.Second))
	case j.trouble == alwaysHanging, w.fault(hangingCalls, 12):
		if err := sleep(ctx, w.faultDuration(2*time.Minute)); err != nil {
			return callInDoubt, err
		}
		return callInDoubt, errConnection
	case j.trouble == alwaysFailing, w.fault(renders, 25):
		return callInDoubt, errConnection
	case j.declined:
		return callReplied, &retryproof.Failure{Code: "declined"}
	}
	return callReplied, nil
}

// checkRenderAttempt judges a call as it begins.
func (v view) checkRenderAttempt(r *replica) *problem {
	w := v.world
	switch {
	case time.Until(v.at) > clockError && !v.hurried:
		return broken(unwanted, "it is called %v early", time.Until(v.at))
	case w.has(failover, restores):
		return nil // calls that may have been lost are not counted
	case v.count(reserved) == 0:
		return broken(unwanted, "it is called, although no Prepare has committed")
	case v.usedAttempts() >= w.rendering.maxCalls:
		return broken(doubled, "it is called after %d calls", v.usedAttempts())
	case w.realTime, !r.undisturbedSince(time.Now().Add(-time.Second)):
		return nil // the remaining rules need a process that can tell the time
	case !v.canceledAt.IsZero() && time.Since(v.canceledAt) > time.Second: // a claim may just precede GiveUp
		return broken(unwanted, "it is called after GiveUp")
	case !v.giveUpAt.IsZero() && time.Since(v.giveUpAt) > 2*clockError:
		return broken(unwanted, "it is called %v after GiveUpAt", time.Since(v.giveUpAt))
	}
	return nil
}

// finishRenders verifies that every render ends unaided.
func (w *world) finishRenders() {
	for _, j := range w.rendering.jobs {
		if p := w.awaitEnd(j).checkRender(); p != nil {
			w.violate(p.rule, j, "%s", p.text)
		}
	}
}

// checkRendersNeedNoOperator verifies that the console lists no render among the unknown outcomes.
func (w *world) checkRendersNeedNoOperator() {
	if !w.has(renders) {
		return
	}
	for _, listed := range must(w.console().Unknown(background, admin.Filter{Name: "render", Limit: 500})).Items {
		i := slices.IndexFunc(w.rendering.jobs, func(j *job) bool { return j.seen().id == listed.ID })
		w.violate(needlessOperator, w.rendering.jobs[i], "it is listed as unknown: %s", listed.Reason)
	}
}

// checkRender verifies that one hook has ended a render, and for a reason.
func (v view) checkRender() *problem {
	state := v.record.State
	switch {
	case v.count(scrap) > 0:
		return broken(halfCommitted, "a write before an error has committed")
	case state == "" && len(v.rows) == 0:
		return nil
	case !state.Final():
		return broken(stuck, "it is still %q", state)
	case v.count(reserved) != 1, v.count(rendered)+v.count(abandoned) != 1:
		return broken(unbalanced, "%d reserved, %d rendered, %d abandoned", v.count(reserved), v.count(rendered), v.count(abandoned))
	case (state == retrytype.StateSucceeded) != (v.count(rendered) == 1):
		return broken(unfounded, "it is %s, and Commit has committed %d times", state, v.count(rendered))
	case state != retrytype.StateSucceeded:
		return v.checkAbandonedRender()
	}

	for i, c := range v.calls {
		if c.returnedNil && fmt.Sprint(i) == v.values(rendered)[0] {
			return nil
		}
	}
	return broken(unfounded, "no call has replied %q", v.values(rendered)[0])
}

func (v view) checkAbandonedRender() *problem {
	w, code := v.world, v.values(abandoned)[0]

	var justified bool
	switch code {
	case "declined":
		justified = v.declined
	case "expired":
		justified = !v.giveUpAt.IsZero() && time.Until(v.giveUpAt) < clockError
	case "gave-up":
		justified = v.usedAttempts()+w.unmadeCalls(v.id) >= w.rendering.maxCalls
	case "stopped":
		justified = v.count(givenUp) > 0 || v.stopSurvives
	case "canceled":
		justified = v.facts.canceled
	}
	if !justified {
		return broken(lost, "it has failed as %q after %d calls", code, v.usedAttempts())
	}
	return nil
}

// checkPlace verifies that an attempt at an email or a render may begin in r, and now.
func (w *world) checkPlace(r *replica, j *job) {
	if r.onlyStarts() {
		w.violate(unwanted, j, "it runs in %s, which may only start it", r)
	}

	// A process loses its places if it cannot renew them, or if the database loses commits.
	healthy := func(c call) bool { return c.by.undisturbedSince(c.began.Add(-20 * time.Second)) }
	if !w.has(sharedLimit) || w.realTime || w.has(failover, restores) || !healthy(call{by: r, began: time.Now()}) {
		return
	}

	running := 0
	for _, other := range slices.Concat(w.mailing.jobs, w.rendering.jobs) {
		for _, c := range other.seen().calls {
			if c.result == callRunning && healthy(c) {
				running++
			}
		}
	}
	if running >= w.settings.shared.Max {
		w.violate(unwanted, j, "it runs beside %d others, which fill the shared limit", running)
	}
}
