package random

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

func command(kind admin.Kind, target string) admin.Command {
	return admin.Command{Kind: kind, Targets: []string{target}, Actor: "olga", Reason: "checked"}
}

// act is like submit, but returns only the status.
func (w *world) act(c admin.Command) admin.ActionStatus { return w.submit(c).Status }

// submit submits a command through any replica, or like the CLI through the database alone. It
// returns what the operator sees.
func (w *world) submit(c admin.Command) admin.Action {
	var actions []admin.Action
	var err error
	at := w.ownerOf(c.Targets[0])
	tooLate := c.Kind == admin.Cancel && w.followsInsurance(retrytype.ID(c.Targets[0]))
	if !w.healed.Load() && w.chance(20) {
		actions, err = w.consoleAt(at).Submit(background, c)
	} else if !w.onReplicaAt(at, func(r *replica) { actions, err = r.admin.Submit(background, c) }) {
		err = errConnection
	}

	rejected := err == nil && actions[0].Status == admin.Failed
	if c.Kind == admin.Cancel && strings.HasPrefix(c.Targets[0], "schedule/") && !rejected {
		w.skips.Add(1)
	}

	name := string(c.Kind)
	if c.Force {
		name = "forced " + name
	}
	about := c.Targets[0]
	if strings.Contains(about, "/") || c.Kind == admin.NothingLost {
		about = ""
	}
	if err != nil {
		w.log(about, "the operator's %s %s of %s is not confirmed: %v", name, c.Outcome, c.Targets[0], err)
		return admin.Action{Status: admin.Unconfirmed}
	}
	w.log(about, "the operator's %s %s of %s is %s %s", name, c.Outcome, c.Targets[0], actions[0].Status, actions[0].Detail)
	if tooLate && actions[0].Status == admin.Done {
		w.violate(unfounded, nil, "the step %s was canceled after a call without an undo", c.Targets[0])
	}
	return actions[0]
}

// advisesForce reports whether a rejection tells the operator to check the providers and force the action.
func advisesForce(a admin.Action) bool {
	return a.Status == admin.Failed && strings.Contains(a.Detail, "force the action")
}

// insist repeats a command until it is done, and reports false if it never is.
func (w *world) insist(c admin.Command) bool {
	for range 300 {
		if w.act(c) == admin.Done {
			return true
		}
		time.Sleep(w.upTo(4 * time.Second))
	}
	return false
}

func (w *world) planOperators() {
	w.planRepeatedly(resolutions, 30, func() {
		views := slices.DeleteFunc(w.observe(), func(v view) bool { return v.provider == nil || v.record.ID == "" || v.record.State.Final() })
		if len(views) > 0 {
			w.resolve(oneOf(w, views...))
		}
	})
	w.planRepeatedly(blunders, 20, w.blunderAnywhere)
	w.planRepeatedly(blunders, 10, w.blunderInCheckout)
	w.planRepeatedly(steering, 30, w.steer)
	w.planRepeatedly(steering, 10, w.redriveAll)

	w.planRepeatedly(pauses, 1, func() {
		queues := w.queues()
		if len(queues) == 0 {
			return // no replica has registered them yet
		}
		queue := oneOf(w, queues...).ID
		w.insist(command(admin.Pause, queue))
		time.Sleep(w.faultDuration(time.Minute))
		w.insist(command(admin.Resume, queue))
	})

	w.planRepeatedly(erasures, 2, func() { w.act(command(admin.Erase, erasedTenant)) })
}

const erasedTenant = "eve"

// steer retries or cancels any unfinished work.
func (w *world) steer() {
	stage := oneOf(w, "scheduled", "waiting", "running", "retrying", "retrying", "unknown", "held")
	items := must(w.console().Work(background, stage, admin.Filter{})).Items
	if len(items) == 0 {
		return
	}
	item, err := w.console().Request(background, oneOf(w, items...).ID)
	if err != nil {
		return // it has just finished
	}

	cancels := w.chance(40)
	noteSteered := func(f *facts) {
		f.canceled = f.canceled || cancels
		f.hurried = f.hurried || !cancels
	}
	for _, v := range w.observe() {
		if v.record.ID == item.ID {
			v.note(noteSteered)
		}
		if v.Job == item.Input && cancels {
			v.note(noteEventDoomed)
		}
	}
	for _, j := range w.rendering.jobs {
		if j.seen().id == item.ID {
			j.note(noteSteered)
		}
	}

	if cancels {
		w.act(command(admin.Cancel, string(item.ID)))
	} else {
		retry := command(admin.Retry, string(item.ID))
		retry.Force = item.Early
		w.act(retry)
	}
}

// reviewDueWork pauses the operations before a restored service starts. The operator then resolves
// some of the work that was due, as they must if its cancellation may be lost.
func (w *world) reviewDueWork() {
	queues := slices.DeleteFunc(w.queues(), func(q queueStatus) bool { return !strings.HasPrefix(q.ID, "operation/") })
	for _, queue := range queues {
		must(w.console().Submit(background, command(admin.Pause, queue.ID)))
	}

	var due []view
	for _, v := range w.observe() {
		scheduled := v.provider != nil && v.record.State == retrytype.StateScheduled
		if scheduled && !v.broken && time.Since(v.record.NextAttemptAt) > time.Minute {
			due = append(due, v)
		}
	}

	w.actors.Go(func() {
		time.Sleep(time.Second + w.upTo(2*time.Minute))
		for _, v := range due[:min(len(due), 5)] {
			if w.sometimes(blunders, 50) {
				w.blunder(v)
				continue
			}
			status := w.resolveWith(v, v.completeReply)
			if status == admin.Failed && w.view(v.job).isUntouchedSince(v) {
				w.violate(uselessAction, v.job, "it was due before the restore, but cannot be resolved")
			}
		}
		for _, queue := range queues {
			w.insist(command(admin.Resume, queue.ID))
		}
	})
}

// isUntouchedSince reports whether the job still waits for the same attempt, with no later loss in between.
func (v view) isUntouchedSince(earlier view) bool {
	sameAttempt := v.record.NextAttemptAt.Equal(earlier.record.NextAttemptAt)
	return sameAttempt && v.record.State == earlier.record.State && !v.world.has(secondLoss)
}

func (w *world) deadLetters() []admin.DeadLetter {
	return must(w.console().DeadLetters(background, admin.Filter{Limit: 500})).Items
}

func (w *world) redriveAll() {
	for _, letter := range w.deadLetters() {
		j := w.job(letter.Body)

		// The operator first tries without force, which must never handle a message twice.
		redrive := command(admin.Redrive, letter.ID)
		redrive.Force = j.seen().deadLettered && time.Since(w.began) > w.settings.inboxRetention()
		j.note(func(f *facts) {
			f.deadLettered = true
			f.redrivenLate = f.redrivenLate || redrive.Force
		})
		w.log(j.Job, "dead letter of %q after %d attempts: %s", letter.Subscription, letter.Attempts, letter.Reason)

		// A message also uses up attempts if its process dies, or its transaction times out.
		seen := j.seen()
		faulty := seen.eventDoomed || seen.eventFaults > 0 || j.poison != "" || w.lacksHandler(letter)
		exhausted := letter.Attempts >= 3 && w.has(kills, freezes, slowDatabase, slowHandlers, poisonEvents, lateCommits)
		if !faulty && !exhausted && !w.realTime {
			w.violate(needlessOperator, j, "its event is a dead letter: %s", letter.Reason)
		}
		status := w.act(redrive)

		// A subscriber that handles an event again may fail, as when it starts work that has since ended.
		if status == admin.Failed && seen.redrivenLate && w.view(j).eventsHandled() {
			w.act(command(admin.Discard, letter.ID))
		}
	}
}

// wasDown reports whether work stays open for longer than any provider remembers a key.
func (w *world) wasDown() bool { return w.has(downtime) || w.neglected.Load() }

// lookedRestored reports whether there was a long silence, which to a shop with a check looks like a restore.
func (w *world) lookedRestored() bool {
	silent := w.wasDown() || w.has(freezes, databaseOutages) && w.wasSilent.Load()
	return silent && w.has(restoreCheck)
}

// suspectsLoss reports whether the library has had to suspect a loss that did not happen. Work with a
// SearchLag then ignores the operator's statement, and waits until its searches have settled.
func (w *world) suspectsLoss() bool { return w.has(switchover) || w.lookedRestored() }

// finishByHand is the operator who ends everything that the library could not.
func (w *world) finishByHand() {
	w.cured.Store(true)

	if w.lookedRestored() && !w.has(failover, restores) {
		if !w.insist(command(admin.NothingLost, "downtime")) {
			w.violate(uselessAction, nil, "the operator cannot state that the downtime lost nothing")
		}
	}

	const rounds = 16 // a resolution can start more work, meet a running lookup, or be too early
	for round := 1; ; round++ {
		w.awaitRecovery()
		unknown := slices.DeleteFunc(w.observe(), func(v view) bool {
			return v.record.State != retrytype.StateUnknown || v.broken
		})
		letters := w.deadLetters()
		if len(unknown) == 0 && len(letters) == 0 {
			w.awaitRecovery()
			return
		}

		if round == rounds {
			for _, v := range unknown {
				w.violate(uselessAction, v.job, "the operator cannot end it")
			}
			w.violate(uselessAction, nil, "%d unknown outcomes and %d dead letters remain", len(unknown), len(letters))
			return
		}
		w.redriveAll()
		w.finishUnknown(unknown, round)
		time.Sleep(time.Duration(round-1) * 5 * time.Second)
	}
}

func (w *world) finishUnknown(views []view, round int) {
	listed := must(w.console().Unknown(background, admin.Filter{Limit: 500})).Items

	for _, v := range views {
		if !v.hasReasonToBeUnknown() && !v.recoverable() {
			w.violate(needlessUnknown, v.job, "no fault explains why its outcome is unknown")
		}
		isListed := slices.ContainsFunc(listed, func(r admin.Request) bool { return r.ID == v.record.ID })
		challenged := slices.ContainsFunc(v.effects, func(e *effect) bool { return !e.readyAt.IsZero() })
		if !isListed && !challenged && !w.view(v.job).record.State.Final() {
			w.violate(stuck, v.job, "its outcome is unknown, but the console does not list it")
		}

		if v.record.Reason == "" {
			w.violate(needlessUnknown, v.job, "its record states no reason")
		}

		if v.needsNoOperator() {
			continue // awaitRecovery waits for it
		}
		if v.searchDecides() && !v.mayShowOldDecline() && !v.recoverable() {
			w.allow(spentSearches, v.job)
		}
		if v.provider.maxCalls > 0 && v.successRejected && !v.recoverable() {
			w.allow(abandonedWebhook, v.job)
		}
		if v.lostSharedClaim() && len(v.calls) == 0 {
			w.allow(sharedClaim, v.job)
		}
		if v.stalledAcrossSwitchover() && !v.hasCall(callInDoubt, callMisled, callReplied) {
			w.allow(stalledRequest, v.job)
		}
		if round < 8 && w.sometimes(blunders, 20) {
			w.actors.Go(func() { w.blunder(v) })
			continue
		}

		// A started job has no client to retry it, so the operator calls again.
		if v.api == viaStart && len(v.effects) == 0 && len(v.decisions) == 0 {
			w.callAgain(v)
		} else {
			w.resolve(v)
		}
	}
	w.actors.Wait()
}

// callAgain has a job's call made again, which awaitRecovery then waits for.
func (w *world) callAgain(v view) {
	before := len(v.seen().calls)
	if w.decide(v.job, command(admin.CallAgain, string(v.record.ID))) == admin.Done {
		v.note(func(f *facts) { f.callsOwed = before + 1 })
	}
}

type queueStatus struct {
	ID     string
	Paused bool

	Schedule struct {
		NextRun time.Time `json:"next_run"`
	}
}

// queues returns the queues that the console's overview shows.
func (w *world) queues() []queueStatus {
	handler := must(w.console().Handler(admin.Config{Authorize: func(*http.Request) (string, error) { return "olga", nil }}))
	recorder := httptest.NewRecorder()
	handler.ServeHTTP(recorder, httptest.NewRequest(http.MethodGet, "/queues.json", nil))

	var page struct{ Queues []queueStatus }
	check(json.Unmarshal(recorder.Body.Bytes(), &page))
	return page.Queues
}

// checkNotPaused verifies that the operator's last command, which is always to resume, holds.
func (w *world) checkNotPaused() {
	if !w.has(pauses) {
		return
	}
	for _, queue := range w.queues() {
		if !queue.Paused {
			continue
		}
		if !w.has(failover, restores) {
			w.violate(staleCommand, nil, "%s is paused again after it was resumed", queue.ID)
		}
		w.insist(command(admin.Resume, queue.ID))
	}
}

// sendContradictions reports other outcomes for finished jobs. Each must open a conflict, which
// the operator then dismisses, and change nothing.
func (w *world) sendContradictions() {
	for _, v := range w.observe() {
		if !v.record.State.Final() || v.api == viaMiddleware || v.broken || !w.sometimes(webhooks, 15) {
			continue
		}
		if v.provider == nil || v.provider.maxCalls+v.calledAgain() > 0 {
			continue // another success may be an accepted copy
		}

		report := retryproof.Report[*receipt]{Source: "webhook", Reply: &receipt{Reference: "other", Amount: 1}}
		if v.record.State == retrytype.StateSucceeded {
			report.Err = oneOf[error](w, nil, &retryproof.Failure{Code: "declined"}, &retryproof.MismatchError{Detail: "amount"})
		}
		if expired := v.record.Reference == "" && w.neglected.Load(); expired && report.Err == nil {
			continue // a tombstone has no reference to compare
		}
		w.onReplicaAt(w.ownerOf(string(v.record.ID)), func(r *replica) {
			var err error
			if w.chance(80) {
				_, err = r.runners[v.provider].Report(background, v.record.ID, report)
			} else {
				_, err = admin.New(r.client).RecordConflict(background, v.record.ID, "audit", "paid twice")
			}
			if err == nil && w.act(command(admin.Dismiss, string(v.record.ID))) != admin.Done && !w.realTime {
				w.violate(lost, v.job, "a contradiction (%v) has opened no conflict", report.Err)
			}
		})
	}
}
