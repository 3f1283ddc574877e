package exhaustive

// This file has the faults that happen between attempts.

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

// events returns the faults that can happen now.
func (w *world) events() []fault {
	state := w.record().State
	if state.Final() && w.owesAnswer() { // the other events follow once the client has its answer
		return w.failovers()
	}

	menu := append(w.failovers(), clientRetry, downtime.with("2h"))
	if state == "" {
		return menu
	}

	for _, outcome := range []string{ofPayment, ofDecline} {
		if w.announced(outcome) != nil && w.setting.repeat != job {
			menu = append(menu, webhook.with(outcome))
		}
	}
	for _, action := range w.actions(state) {
		menu = append(menu, operator.with(action))
	}
	if !state.Final() {
		for _, r := range w.nextReleases() {
			menu = append(menu, deploy.with(r.repeat+"-"+r.search))
		}
	}
	return menu
}

// happen carries out a fault between attempts. A client's retry, a webhook or an operator's action is inert
// if it makes no call, takes no time, and commits nothing but an entry in the audit log.
func (w *world) happen(f fault) {
	changes, sent, began := w.changes, w.bank.sent, w.clock.Now()
	current, waiter := w.process, w.waiter()
	kind, argument := f.split()
	mayBeInert := false

	switch kind {
	case failover:
		w.failOver(f, nil)
	case downtime:
		w.clock.Advance(must(time.ParseDuration(argument)))
		w.stir()
	case deploy:
		w.install(parseSetting(argument).release)
		w.act(func(p *process) { p.step("lookups:pay") })
	case clientRetry:
		w.request()
		mayBeInert = true
	case webhook:
		w.deliver(w.announced(argument))
		mayBeInert = true
	case operator:
		w.operate(argument)
		mayBeInert = true
	default:
		panic("the fault " + f + " cannot happen at this point; the sequence is from another commit")
	}

	unchanged := w.changes == changes && w.bank.sent == sent && w.clock.Now().Equal(began)
	unchanged = unchanged && w.process == current && w.waiter() == waiter
	if mayBeInert && unchanged && len(w.ahead) == 0 && w.wrongAnswer == "" {
		w.inert = true
	}
}

// What a webhook can report. Each call has its own webhook, and they arrive in any order.
const ofPayment, ofDecline = "payment", "decline"

// deliver sends the webhook for r. If that fails, the provider sends it again once the work is at rest.
func (w *world) deliver(r *request) {
	reply, err := r.reply(r.decidedAt)
	endsWork := err == nil && w.record().State == retrytype.StateUnknown
	w.undelivered = nil
	w.act(func(p *process) {
		report := retryproof.Report[string]{Source: "webhook", Reply: reply, Err: err}
		result, err := p.op.Report(context.Background(), w.id, report)
		w.note("Report returns", describe(string(result), err))
		w.reported = w.reported || endsWork && err == nil
		if retrytype.OutcomeOf(err) == retrytype.Unknown && err != nil {
			w.undelivered = r
		}
	})
}

// announced returns a request with the given outcome that a webhook can report now, or nil.
func (w *world) announced(outcome string) *request {
	now := w.clock.Now()
	decidesEarly := w.setting.repeat == freely // no attempt lets time pass during its wait
	return w.bank.find(now, func(r *request) bool {
		return r.declined == (outcome == ofDecline) && (decidesEarly || !now.Before(r.decidedAt))
	})
}

// nextReleases returns what a deploy can change: the rule for repetitions, or the search.
func (w *world) nextReleases() []release {
	current := w.process.release
	if current.givesUp() {
		return nil
	}

	next := []release{{never, current.search}, {current.repeat, withLag}}
	if current.repeat == never {
		next[0].repeat = within
	}
	if current.search == withLag {
		next[1].search = lookup
	}
	if current.search == lookup && !w.reliedOnLookup {
		next = append(next, release{current.repeat, noSearch})
	}
	return next
}

// failovers returns a failover for each state that a standby can have, including the current one.
func (w *world) failovers() []fault {
	if w.unnoticed && w.failedOverAt == w.point-1 { // two in a row act as one that loses the commits of both
		return nil
	}

	menu := []fault{failover.with("0")}
	for _, c := range w.log {
		if c.standby {
			menu = append(menu, failover.with(strconv.Itoa(len(menu))))
		}
	}
	return menu
}

// failOver undoes the latest commits. running is the call during which that happens, or nil.
func (w *world) failOver(f fault, running *request) {
	_, argument := f.split()
	before := w.record().State
	for left := must(strconv.Atoi(argument)); left > 0; {
		if w.undoCommit().standby {
			left--
		}
		w.lostCommits = true
	}
	w.moveLost = w.moveLost || len(w.log) < w.movedAt
	hadFailed := before == retrytype.StateFailed || before == retrytype.StateVoid || before == retrytype.StateCanceled
	w.failureErased = w.failureErased || hadFailed && w.record().State != before

	w.clock.Advance(time.Second)
	w.unnoticed, w.failedOverAt = true, w.point
	w.unlikeStart = w.unlikeStart || w.version == 0
	w.noteLoss(running)
}

func (w *world) undoCommit() commit {
	last := w.log[len(w.log)-1]
	w.log = w.log[:len(w.log)-1]
	must(0, w.store.Session().Write(context.Background(), last.undo))
	if last.ofRecord {
		w.version--
		w.shown = nil
	}
	return last
}

// actions returns what an operator may try. The library must reject what is unsafe. Where it has no
// search to check with, the operator goes by what the provider's dashboard shows at that moment.
func (w *world) actions(state retrytype.State) []string {
	actions := []string{string(admin.Erase)}
	if len(must(w.process.console().Conflicts(context.Background(), admin.Filter{})).Items) > 0 {
		actions = append(actions, string(admin.Dismiss))
	}

	shown := w.dashboard()
	showsPayment := shown != nil && !shown.declined
	checked := w.process.release.search != noSearch && (shown == nil || shown.searchable())

	if checked || !showsPayment || state == retrytype.StateSucceeded {
		actions = append(actions, string(admin.CallAgain))
	}
	if state.Final() {
		return append(actions, string(admin.DismissFailure))
	}

	actions = append(actions, string(admin.Retry), string(admin.Cancel), string(admin.Pause))
	if w.setting.repeat != job {
		actions = append(actions, string(admin.GiveUp))
	}
	if checked || !showsPayment {
		actions = append(actions, string(retrytype.StateVoid))
	}

	// If only Commit has failed, FAILED is how an operator knowingly overrules a payment.
	overrules := showsPayment && must(w.process.console().Request(context.Background(), w.id)).ReplySaved
	if (checked || !showsPayment) && !overrules {
		actions = append(actions, string(retrytype.StateFailed))
	}
	if checked || showsPayment {
		actions = append(actions, string(retrytype.StateSucceeded))
	}
	if w.had[failover] > 0 {
		actions = append(actions, string(admin.Restored))
	}
	if w.had[failover] > 0 && !w.lostCommits {
		actions = append(actions, string(admin.NothingLost))
	}

	// A move needs a stopped service, and a database that is not in the middle of a failover.
	if w.frozen == 0 && !w.unnoticed {
		actions = append(actions, string(admin.Moved))
	}
	return actions
}

func (w *world) dashboard() *request {
	now := w.clock.Now()
	return w.bank.find(now, func(r *request) bool { return !now.Before(r.visibleAt) })
}

// operate submits an action, which is a kind of command or the outcome of a resolution.
func (w *world) operate(action string) {
	command := admin.Command{Kind: admin.Kind(action), Targets: []string{string(w.id)}}
	shown := w.dashboard()

	switch outcome := retrytype.State(action); {
	case outcome.Final():
		command.Kind, command.Outcome = admin.Resolve, outcome
		if outcome == retrytype.StateSucceeded && shown != nil {
			command.Reply = must(json.Marshal(shown.reference))
		} else if outcome == retrytype.StateSucceeded {
			command.Reply = json.RawMessage(`"tr_guess"`)
		}
	case command.Kind == admin.Pause:
		command.Targets = []string{"operation/pay"}
	case command.Kind == admin.Restored, command.Kind == admin.NothingLost:
		command.Targets = []string{"monday"}
	case command.Kind == admin.Moved:
		command.Targets = []string{"monday"}
		w.move()
	case command.Kind == admin.Erase:
		command.Targets = []string{scope.Caller}
	case command.Kind == admin.CallAgain:
		w.reliedOnLookup = w.reliedOnLookup || shown != nil
	}

	// The action may take effect although its process crashes before it can say so.
	w.accepted[action]++
	version := w.version
	w.acting = command.Kind
	status := w.submit(command)
	w.acting = ""
	if status == admin.Failed {
		w.accepted[action]--
		if command.Kind == admin.Cancel && w.bank.sent == 0 && w.faultCount() == 1 {
			w.wrongAnswer = "the operator cannot cancel work that was never called"
		}
		return
	}

	if slices.Contains([]admin.Kind{admin.Retry, admin.CallAgain}, command.Kind) {
		w.hastenedAt = append(w.hastenedAt, version)
	}
	if command.Kind == admin.Moved {
		w.movedAt, w.moveLost = len(w.log), false
	}
	if command.Kind == admin.Restored {
		w.moveLost = false

		// A PENDING record shows no due time, but the clock then advances only towards its takeover.
		rec, now := w.record(), w.clock.Now()
		w.restoredLate = rec.UpdatedAt.Before(now) && rec.NextAttemptAt.Before(now)
	}
	w.callOwed = command.Kind == admin.CallAgain && status == admin.Done
	if command.Kind == admin.Pause {
		w.clock.Advance(2 * lag)
		w.act(func(p *process) { p.step("recover:pay") })
		w.resume(command.Targets)
		w.clock.Advance(time.Second)
		w.stir()
	}
}

// resume ends a pause. Only a cancel that a fault has left queued may reject that, until it has run.
func (w *world) resume(queues []string) {
	command := admin.Command{Kind: admin.Resume, Targets: queues}
	if w.submit(command) != admin.Failed {
		return
	}

	isQueuedCancel := func(a admin.Action) bool { return a.Kind == admin.Cancel && a.Status == admin.Queued }
	actions := must(w.process.console().Actions(context.Background(), admin.Filter{})).Items
	if !slices.ContainsFunc(actions, isQueuedCancel) {
		w.wrongAnswer = "the operator cannot resume the queue, although no cancel is queued"
	}

	w.act(func(p *process) { p.step("admin") })
	w.submit(command)
}

// noteWrite notes a commit of the record. A stop begins or ends with that commit, and not when its action
// returns, because the action's process may freeze in between.
func (w *world) noteWrite() {
	if w.acting == admin.GiveUp {
		w.givenUpAt = w.version
	}
	if w.acting == admin.CallAgain {
		w.givenUpAt = 0
	}
	w.acting = ""
}

// move stops the service, loads every commit into another server, and starts a process there.
func (w *world) move() {
	w.stopWaiting(true)
	w.moves++
	w.clock.Advance(time.Second)
	w.process = w.newProcess(w.process.release)
}

func (w *world) submit(command admin.Command) admin.ActionStatus {
	command.Actor, command.Reason = "olga", "checked"
	status := admin.Unconfirmed
	w.act(func(p *process) {
		actions, err := p.console().Submit(context.Background(), command)
		if err != nil {
			w.note("Submit returns", describe("", err))
			return
		}
		if !p.dead && w.had[lostAck] == 0 {
			status = actions[0].Status
		}
		w.note("the action is", string(actions[0].Status), actions[0].Detail)
	})
	return status
}
