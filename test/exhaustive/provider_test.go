package exhaustive

import (
	"context"
	"errors"
	"net/http/httptrace"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
)

const (
	// socketTime is how long after its call a request can leave the socket; see Operation.SearchLag.
	socketTime = 15 * time.Second

	// keysLast is somewhat more than the window, as the documentation of Within demands.
	keysLast = window + 2*time.Minute
)

// A request is a call that has reached the provider, or will.
type request struct {
	reference string
	key       string
	from      release // only Within sends a key, and only a release with a Lookup sends what that searches for
	declined  bool

	beganAt, arrivesAt, decidedAt, visibleAt time.Time

	// The rest is for the oracle.
	version     int    // of the record, from which on it accounts for this call
	lost        bool   // a failover has undone that version
	afterAction bool   // an operator has made it due
	excuse      string // the name of the exception that covers it
}

func (r *request) reply(now time.Time) (string, error) {
	switch {
	case now.Before(r.decidedAt):
		return "", &retryproof.WaitError{For: "the bank", Until: r.decidedAt}
	case r.declined:
		return "", &retryproof.Failure{Code: "declined", Reference: r.reference}
	}
	return r.reference, nil
}

// provider is the other side of the calls. Its search is always as slow as it may be.
type provider struct {
	flaw flaw

	books    []*request // what it has paid or declined
	underway []*request // in the network
	sent     int

	rejecting bool
	downUntil time.Time
}

// receive books r, unless it is a duplicate. It returns the request whose reply r gets.
func (b *provider) receive(r *request) *request {
	keptFor := keysLast
	if b.flaw == forgetsKeys {
		keptFor = time.Second
	}
	for _, first := range b.books {
		bothHaveKey := first.from.repeat == within && r.from.repeat == within
		if bothHaveKey && r.key == first.key && r.arrivesAt.Sub(first.arrivesAt) < keptFor {
			return first
		}
	}

	if b.flaw == slowSearch {
		r.visibleAt = r.visibleAt.Add(lag)
	}
	b.books = append(b.books, r)
	return r
}

// catchUp receives the late requests that have arrived by now.
func (b *provider) catchUp(now time.Time) {
	for len(b.underway) > 0 && !b.underway[0].arrivesAt.After(now) {
		b.receive(b.underway[0])
		b.underway = b.underway[1:]
	}
}

// find returns the payment that matches, or else the latest such decline, or nil.
func (b *provider) find(now time.Time, matches func(*request) bool) *request {
	b.catchUp(now)
	var found *request
	for _, r := range b.books {
		if matches(r) && (found == nil || found.declined) {
			found = r
		}
	}
	return found
}

// deciding reports whether the provider has acknowledged a call with a key, and has no result for it yet.
func (b *provider) deciding(now time.Time) bool {
	return slices.ContainsFunc(b.books, func(r *request) bool { return r.from.repeat == within && now.Before(r.decidedAt) })
}

// all returns the books, followed by the requests that have yet to arrive.
func (b *provider) all() []*request { return slices.Concat(b.books, b.underway) }

// call is the application's Operation.Call.
func (p *process) call(ctx context.Context, key, _ string) (string, error) {
	if p.dead {
		return "", errFault
	}
	w := p.w
	w.note("Call begins")
	w.lastCallAt = w.clock.Now()
	w.bank.sent++
	w.stir()

	r := &request{reference: "tr_" + strconv.Itoa(w.bank.sent), key: key, from: p.release, version: w.version}
	w.callOwed = false
	if w.givenUpAt > 0 && !p.predatesStop {
		w.calledAfterStop = true
	}
	w.calledInWait = w.calledInWait || w.clock.Now().Before(w.waitUntil)
	r.beganAt, r.afterAction = w.clock.Now(), len(w.hastenedAt) > 0
	w.noteResumed(r)
	if p.superseded {
		r.excuse = lostRecord
	}

	if f := w.pick(w.failovers); f != "" {
		w.failOver(f, r)
	}
	f := w.pick(w.callFaults)
	reply, err := p.send(ctx, r, f)
	_, w.lastRejected = errors.AsType[*retryproof.Failure](err)
	if wait, ok := errors.AsType[*retryproof.WaitError](err); ok {
		w.waitUntil = wait.Until
	}
	if w.tell {
		w.note("Call returns", describe(reply, err))
	}
	p.mayStop(f)
	return reply, err
}

func (w *world) callFaults() []fault {
	menu := []fault{lostRequest, lostReply, lateCall, declined, noEffect}
	switch w.setting.repeat {
	case job:
		return menu
	case freely:
		return append(menu, undecided)
	}
	menu = append(menu, rejected, undecided, resent, stalledCall)

	// An outage takes many attempts. So it only begins a sequence, and only where calls go on during it.
	callsGoOn := w.setting.search == withLag || w.setting.release == release{within, noSearch}
	if len(w.had) == 0 && callsGoOn {
		menu = append(menu, outage)
	}
	return menu
}

// send takes the request r to the provider under the fault f, and returns what comes back.
func (p *process) send(ctx context.Context, r *request, f fault) (string, error) {
	w, bank := p.w, &p.w.bank
	switch f {
	case outage:
		bank.downUntil = w.clock.Now().Add(8 * time.Hour)
		w.stir()
	case rejected:
		bank.rejecting = true
	case stalledCall:
		w.unsent = append(w.unsent, r)
		p.freeze(maxAttempts)
		w.unsent = w.unsent[:len(w.unsent)-1]
		w.noteResumed(r)
	}

	now := w.clock.Now()
	bank.catchUp(now)
	r.arrivesAt, r.decidedAt, r.visibleAt = now, now, now.Add(lag)
	r.declined = f == declined
	if timeout, _ := ctx.Deadline(); now.After(p.endOfLag(timeout)) {
		r.excuse = callAfterItsLag
	} else if now.After(timeout) {
		r.visibleAt = p.endOfLag(timeout)
	}

	switch {
	case f == lostRequest && bank.flaw == falseSuccess:
		return r.reference, nil
	case f == lostRequest, now.Before(bank.downUntil):
		return "", errFault
	case f == noEffect:
		return "", retryproof.NoEffect(errFault)
	case bank.rejecting:
		return "", &retryproof.Failure{Code: "rejected"}
	case f == lateCall:
		return "", p.timeOut(ctx, r)
	case f == undecided:
		r.decidedAt = now.Add(3 * time.Minute)
	}

	reply, err := bank.receive(r).reply(now)
	switch {
	case f == lostReply && bank.flaw == falseNoEffect:
		return "", retryproof.NoEffect(errFault)
	case f == lostReply:
		return "", errFault
	case f == resent:
		for range 2 {
			httptrace.ContextClientTrace(ctx).GetConn("bank")
			httptrace.ContextClientTrace(ctx).WroteHeaders()
		}
		return "", &retryproof.Failure{Code: "duplicate"}
	}
	return reply, err
}

// timeOut waits for the call's deadline, and leaves r in the network for as long as the release allows.
func (p *process) timeOut(ctx context.Context, r *request) error {
	w := p.w
	timeout, _ := ctx.Deadline()
	w.advanceTo(timeout)

	r.arrivesAt = p.endOfLag(timeout)
	r.decidedAt, r.visibleAt = r.arrivesAt, r.arrivesAt
	w.bank.underway = append(w.bank.underway, r)
	slices.SortStableFunc(w.bank.underway, func(a, b *request) int { return a.arrivesAt.Compare(b.arrivesAt) })
	return context.DeadlineExceeded
}

// endOfLag returns the time by which the provider must show a call with the given timeout.
func (p *process) endOfLag(timeout time.Time) time.Time {
	if p.release.search == withLag {
		return timeout.Add(socketTime + lag)
	}
	return timeout.Add(lag)
}

// search is the application's Operation.Lookup.
func (p *process) search(_ context.Context, key, _ string) (string, error) {
	w := p.w
	p.touched = true
	if p.dead || w.bank.flaw == brokenSearch || w.pickOf(failedSearch) != "" {
		return "", errFault
	}

	now := w.clock.Now()
	reply, err := "", retryproof.ErrNotAtProvider
	w.declineFound = false
	shown := func(r *request) bool { return r.searchable() && r.key == key && !now.Before(r.visibleAt) }
	if r := w.bank.find(now, shown); r != nil {
		reply, err = r.reply(now)
		w.declineFound = r.declined
		if !now.Before(r.decidedAt) && !r.declined {
			w.stir()
		}
	}
	if w.tell {
		w.note("Lookup returns", describe(reply, err))
	}
	p.mayStop("")
	return reply, err
}

func (r *request) searchable() bool { return r.from.search != noSearch }

func describe(reply string, err error) string {
	if err != nil {
		return "the error: " + err.Error()
	}
	return reply
}
