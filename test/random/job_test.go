package random

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// A job is one thing that a user wants done once: an order, a payment or an email. Its fields do
// not change after it has been submitted, except for facts.
type job struct {
	order
	api      feature
	scope    retrytype.Scope
	provider *provider // nil if the job only writes to the database

	at, giveUpAt time.Time // for Start

	rejectedUntil time.Time // the provider rejects this one job for a long time

	declined bool // the provider or handler rejects it for good
	keyless  bool // it is an email that is started once, without its scope
	soldOut  bool // Prepare rejects it
	moved    bool // the old release runs it in a transaction, and the new one as an operation
	probe    bool // it is not planned; the test adds it in response to how the run has gone
	healthy  bool // it is submitted after the faults, and nothing may delay it

	poison  poison  // what is wrong with its event
	trouble trouble // what is wrong with its calls, if it belongs to the bad neighbour

	parent     *job
	afterHook  *job // started by the transaction that books this job
	afterEvent *job // started by the subscriber of this job's event
	payout     *job // started by each run of this email
	sibling    *job // started together with this follow-up, with the same scope

	mu    sync.Mutex
	facts facts
}

// facts is what the test has seen of a job from outside the library.
type facts struct {
	id        retrytype.ID
	calls     []call
	effects   []*effect
	responses []response
	decisions []*decision

	notBefore    time.Time // the time for which it is scheduled
	callsOwed    int       // how many calls it must have, because an operator has asked for one
	commitRan    bool      // whether or not its transaction committed
	stalledCall  bool      // a call has ignored its timeout
	delayedSends int       // sends that have yet to reach the provider

	successRejected bool // a webhook has reported its success, but the shop's Commit failed

	searchFailedAt time.Time // most recently
	canceledAt     time.Time // when Job.Cancel returned

	shardKey string // under which it has published

	eventFaults  int  // injected failures of its event
	eventDoomed  bool // its event was rejected for good, or canceled by an operator
	deadLettered bool
	redrivenLate bool // by force after Retention.Inbox, which ends the guarantee
	canceled     bool // an operator may have canceled it
	hurried      bool // an operator may have made it due early

	recordedBeforeLoss bool // it had a record when the database lost commits
	claimedBeforeLoss  bool // a process was about to call by then

	doubted          bool // it was submitted before a failover or restore was discovered
	rewound          bool // the database has lost commits, and went back to before the job ended
	calledBeforeLoss bool // it had a call by then
	vanished         bool // the lost commits included every trace of it

	lostOutcome status // how it had ended in the lost commits, if it had
	lostCalls   int    // how many calls that may have had an effect began after the backup
	calledEarly bool   // an operator brought those forward, and the database has lost that too
	reopened    bool   // the backup shows a failure, which an operator has since called again

	sentBeforeSwitchover bool // the success of an email was stored by then

	ensuring     int  // how many calls of Ensure are waiting for a render
	stopSurvives bool // the database has lost a render's GiveUp, which such a call may have read

	broken bool // it has violated a rule
}

// A call is one run of Operation.Call or of a handler behind keys.Middleware.
type call struct {
	by           *replica
	key          string
	began, ended time.Time
	result       callResult
	waits        bool // the provider has replied that it waits for the buyer

	claimedAt   time.Time // of a job's run
	returnedNil bool      // a job's run has succeeded
}

// callResult is what a call has told its process.
type callResult string

const (
	callRunning    callResult = ""
	callReplied    callResult = "replied"
	callRejected   callResult = "rejected"
	callInDoubt    callResult = "in doubt"   // because of an injected fault
	callMisled     callResult = "misled"     // rejected, but an earlier send of the SDK is in doubt
	callOverloaded callResult = "overloaded" // timed out behind our background calls
	callCutShort   callResult = "cut short"  // canceled before it had used its time
)

// A response is what one request has told the client.
type response struct {
	status   status
	lost     status    // what the status was before the database lost the commits behind it
	value    string    // of a success; empty if the result is no longer stored
	promised bool      // it is a 202, so the request must be on record
	summary  bool      // it comes from a status check, which has no value
	invalid  bool      // the release that got the request cannot decode it
	troubled bool      // the database failed or was slow during the request
	request  string    // identifies the request among the job's retries
	sentAt   time.Time // of that request
	at       time.Time
}

type status string

const (
	succeeded status = "succeeded"
	failed    status = "failed"
	voided    status = "voided"
	accepted  status = "accepted" // Start has committed
	tooLate   status = "too late" // for Start, because the job was canceled, has failed or was moved
	keyReused status = "key reused"
	notDone   status = "not done" // this request had no effect
	pending   status = "pending"  // anything else, including no response
)

func (s status) final() bool { return s != notDone && s != pending }

func (j *job) note(change func(*facts)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.facts)
}

// seen returns a copy of the job's facts.
func (j *job) seen() facts {
	j.mu.Lock()
	defer j.mu.Unlock()

	f := j.facts
	f.calls = slices.Clone(f.calls)
	f.responses = slices.Clone(f.responses)
	f.decisions = slices.Clone(f.decisions)
	return f
}

func (j *job) root() *job {
	if j.parent == nil {
		return j
	}
	return j.parent.root()
}

func (f facts) hasCall(results ...callResult) bool {
	return slices.ContainsFunc(f.calls, func(c call) bool { return slices.Contains(results, c.result) })
}

func (f facts) hasResponse(statuses ...status) bool {
	return slices.ContainsFunc(f.responses, func(r response) bool { return slices.Contains(statuses, r.status) })
}

// newJob returns a plain job. Keys are numbered per tenant and endpoint, so that different jobs
// often have the same key.
func (w *world) newJob(api feature, tenant string, p *provider) *job {
	j := &job{api: api, provider: p}
	j.Amount = 100 + w.rand.IntN(900)
	j.scope = retrytype.Scope{Caller: tenant, Endpoint: w.settings.method + " /" + string(api) + "/" + p.name}
	if api == viaOnce || api == viaTx {
		j.provider = nil
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	w.keysUsed[j.scope]++
	j.scope.Key = retrytype.Key(fmt.Sprint("key-", w.keysUsed[j.scope]))
	j.Job = fmt.Sprint("job", len(w.byName))
	w.byName[j.Job] = j
	return j
}

// randomJob returns a job that uses some of the seed's features.
func (w *world) randomJob(api feature, parent *job) *job {
	tenant := oneOf(w, "ann", "bob", "eve")
	if parent != nil && w.partitioned() {
		tenant = parent.scope.Caller
	}
	j := w.newJob(api, tenant, oneOf(w, w.providers...))
	j.parent = parent
	j.declined = api != viaOnce && w.sometimes(declines, 20)

	if api == viaStart && w.sometimes(schedules, 40) {
		j.at = time.Now().Add(w.upTo(2 * w.faultsLast))
	}
	if api == viaStart && w.sometimes(schedules, 40) {
		j.giveUpAt = time.Now().Add(w.upTo(oneOf(w, 2*w.faultsLast, 3*time.Minute)))
	}
	if api == viaStart && !w.realTime && w.sometimes(rejectedCalls, 10) {
		j.rejectedUntil = time.Now().Add(w.upTo(5 * time.Minute))
	}
	if parent != nil || api == viaMiddleware {
		return j
	}

	if (api == viaDo || api == viaServe) && w.sometimes(movedRoutes, 40) {
		j.moved = true
		j.declined = false
		j.scope.Endpoint += "/moved"
		return j
	}
	if j.provider != nil {
		j.soldOut = w.has(reservations) && w.sometimes(soldOut, 15)
		j.Tip = setting(w, addedField, 0, 0, 50)
	}
	if w.sometimes(followUps, 30) {
		j.afterHook = w.randomJob(viaStart, j)
		if j.afterHook.provider != j.provider && w.chance(60) {
			j.afterHook.scope = j.scope
			w.addSibling(j.afterHook, j.provider)
		}
	}
	if w.has(events) && w.sometimes(followUps, 40) {
		j.afterEvent = w.randomJob(viaStart, j)
		w.addSibling(j.afterEvent, nil)
	}
	return j
}

// addSibling may give a follow-up a sibling, which calls neither its provider nor except.
func (w *world) addSibling(j *job, except *provider) {
	sibling := w.randomJob(viaStart, j.parent)
	if sibling.provider != j.provider && sibling.provider != except {
		j.sibling = sibling
	}
}

// startsPermanentWorkWithItsScope reports whether booking j starts a follow-up that has the scope of j,
// and a key that never expires.
func (j *job) startsPermanentWorkWithItsScope() bool {
	if j.afterHook == nil || j.afterHook.scope != j.scope {
		return false
	}
	for work := j.afterHook; work != nil; work = work.sibling {
		if work.provider.settings.tombstones == 0 {
			return true
		}
	}
	return false
}

// startedAs identifies the record of a started job, which may share its scope with others.
type startedAs struct {
	scope     retrytype.Scope
	operation string
}

// track shows a job and its follow-ups to the oracle.
func (w *world) track(j *job) {
	if j == nil {
		return
	}
	w.mu.Lock()
	w.tracked = append(w.tracked, j)
	w.mu.Unlock()

	j.note(func(f *facts) { f.notBefore = j.at })
	if j.parent == nil {
		w.byScope.Store(j.scope, j)
	}
	w.track(j.sibling)
	w.track(j.afterHook)
	w.track(j.afterEvent)
}

func (w *world) jobs() []*job {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.tracked)
}

func (w *world) job(name string) *job {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.byName[name]
}
