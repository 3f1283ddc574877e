package story

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// snapshot captures the current state of the ledger, the idempotency key's record, the payment
// provider, the queue and the phone. shown is the time to display for it. The notification that it
// reports is that of the first payment.
func (st *stage) snapshot(shown time.Duration) *Snapshot {
	charges := st.charges()
	out := &Snapshot{
		At:            Seconds(shown),
		Ledger:        "no row",
		Charges:       len(charges),
		Credits:       len(st.credits),
		Balances:      st.balances(),
		Queue:         st.queue(),
		Notifications: st.notifications(),
		LastResponse:  st.lastResponse,
		Intent:        "none",
		KeyRecord:     st.keyRecord(),
		Sends:         slices.Clone(st.sends),
		Sink:          st.shownSink(),
	}
	out.ChargedTotal, out.PSPRequests = sumCharges(charges)

	if len(st.ids) > 0 {
		out.Ledger = listOf(st.payments(), func(p Payment) string { return p.State })

		notification, err := st.reader().Notification(background, buyer, st.ids[0].Sub("SUCCEEDED"))
		st.recordErr(err)
		if notification != nil && st.recordsNotifications() {
			out.Intent = string(notification.State)
		}
	}

	a, err := repair.Audit(background, st.database())
	st.recordErr(err)
	out.OutboxRows = a.OutboxWaiting
	return out
}

// database returns the database of the Region that the running process writes to. Calls on it get
// no injected faults and do not appear in the timeline.
func (st *stage) database() store.DB { return st.w.Database(st.activeRegion()) }

func (st *stage) reader() payments.Reader { return payments.NewReader(st.database()) }

// keyRecord returns the current record of the phone's first idempotency key (K1).
func (st *stage) keyRecord() KeyRecord {
	if st.env.keysDown {
		return KeyRecord{State: keyUnreachable}
	}
	if st.claimKey.Table == nil {
		return KeyRecord{State: keyAbsent} // no request has touched it
	}

	rows, err := cmp.Or(st.keyStore, st.database()).Read(background, st.claimKey)
	if err != nil {
		st.recordErr(err)
		return KeyRecord{State: keyUnreachable}
	}
	return st.decodeClaim(row{st.claimKey.Table, rows[0]})
}

// decodeClaim converts a row of the claims table to a [KeyRecord]. An expired claim is reported as
// absent.
func (st *stage) decodeClaim(claim row) KeyRecord {
	state, owner := claim.text("state"), st.owners[claim.text("lease_owner")]
	expires := claim.time("expires_at")

	switch {
	case state == keyInProgress:
		return KeyRecord{State: state, Owner: owner, Until: claim.time("lease_expires_at")}
	case state == "" || expires < st.now():
		return KeyRecord{State: keyAbsent}
	case state == keyComplete:
		holds := choose(claim.text("result_state") == "", holdsPending, holdsFinal)
		return KeyRecord{State: state, Owner: owner, ExpiresAt: expires, Holds: holds}
	}
	return KeyRecord{State: state, ExpiresAt: expires}
}

// shownSink returns the totals of the stream job, or those of the broken one if two run.
func (st *stage) shownSink() map[string]int64 {
	if len(st.totals) == 0 {
		return nil
	}
	return st.totals[len(st.totals)-1].sink
}

func (st *stage) balances() map[string]int64 {
	return map[string]int64{merchant: st.balance(st.activeRegion(), merchant)}
}

func (st *stage) balance(region int, merchantID string) int64 {
	reader := payments.NewReader(st.w.Database(region))
	balance, err := reader.Balance(background, payments.MerchantAccount(merchantID), currency)
	st.recordErr(err)
	return balance
}

func (st *stage) notifications() Notifications {
	t := st.w.PushProvider().Totals()
	return Notifications{Shown: t.Shown, Alerts: t.Alerts}
}

func (st *stage) queue() Queue {
	q := st.w.QueueStats()
	return Queue{
		Sends:     q.Sent + q.Dropped,
		Stored:    q.Sent,
		Dropped:   q.Dropped,
		Delivered: q.Delivered,
		Waiting:   q.Depth,
	}
}

// charges returns the charges recorded by the provider.
func (st *stage) charges() []Charge {
	out := []Charge{}
	for _, c := range st.w.Processor().Charges() {
		if strings.HasPrefix(c.Key, throwawayKey) {
			c.Key = ""
		}
		out = append(out, Charge{
			ID:       st.names.charge(c.ID),
			Key:      st.names.key(c.Key),
			At:       at(c.At),
			Amount:   c.Amount,
			Requests: c.Requests,
		})
	}
	return out
}

// result collects the outcome of the finished scenario. rules number the events of its timeline.
func (st *stage) result(rules []eventRule) Result {
	// A comparison of designs ran each in its own simulation. Report the first run of the payment
	// service, with the comparison table in place of a timeline.
	if st.baseline != nil {
		r := *st.baseline
		r.Variants = st.variants
		r.lines, r.lanes = nil, nil
		r.Events, r.Snapshots = []Event{}, map[string]*Snapshot{}
		return r
	}

	r := Result{
		Charges:       st.charges(),
		Credits:       st.credits,
		Balances:      st.balances(),
		Notifications: st.notifications(),
		Responses:     st.responses,
		Queue:         st.queue(),
		Snapshots:     st.snaps,
		params:        st.p,
		Hash:          st.w.Trace().Hash(),
		Payments:      st.payments(),
		Screen:        []Shown{},
		Fenced:        st.w.Counts().Fenced,
		Webhooks:      st.hooks,
		Sends:         st.sends,
		Refunds:       st.refundRows(),
		Finals:        st.finals,
		Sink:          st.shownSink(),
		Violation:     "none",
	}
	slices.SortStableFunc(r.Responses, func(a, b Response) int { return cmp.Compare(a.At, b.At) })
	r.ChargedTotal, _ = sumCharges(r.Charges)

	if h := st.w.Violation(); h != nil {
		r.Violation = h.Rule
	}

	for _, n := range st.w.PushProvider().Screen(buyer) {
		r.Screen = append(r.Screen, Shown{ReplaceID: st.names.show(n.ReplaceID), Body: n.Body})
	}

	if len(st.totals) > 1 { // the correct stream job comes first, and a broken one second
		r.correctSink = st.totals[0].sink
	}

	st.narrate(&r, rules)
	r.IDs = st.names.list()
	return r
}

// payments returns the payments in the ledger.
func (st *stage) payments() []Payment {
	return mapSlice(st.ids, func(id retrytype.ID) Payment {
		p, err := st.reader().Payment(background, id, payments.AnyCaller)
		st.recordErr(err)
		return Payment{
			ID:          st.names.show(string(id)),
			State:       string(p.State),
			Transitions: st.transitions[id],
		}
	})
}
