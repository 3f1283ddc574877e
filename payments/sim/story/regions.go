package story

import (
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/sim/topic"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// region2 is the suffix of the names of all processes and timeline columns in the second Region.
const region2 = " R2"

var nodesOfRegion2 = []string{"api R2", "resolver R2", "relay R2", "w R2"}

// activeRegion returns the index of the Region whose replica the running process writes to.
func (st *stage) activeRegion() int {
	if st.w.HomeFailed() || st.env.multiWriter && strings.HasSuffix(st.w.Running(), region2) {
		return 1
	}
	return 0
}

// laneFor returns the timeline column for the actor where. It appends " R2" to a database or queue
// that belongs to the second Region.
func (st *stage) laneFor(where string) string {
	if !st.env.twoRegions {
		return where
	}
	inDatabase := where == "ledger" || where == "keys" && st.keyStore == nil
	databaseOfR2 := inDatabase && st.activeRegion() == 1
	queueOfR2 := where == "queue" && strings.HasSuffix(st.w.Running(), region2)
	if databaseOfR2 || queueOfR2 {
		return where + region2
	}
	return where
}

// openRegion2 starts the second Region, if the scenario has one, and replicates the merchant's
// opening balance to it.
func (st *stage) openRegion2() error {
	if !st.env.twoRegions {
		return nil
	}
	if err := st.w.Boot(1, false, nodesOfRegion2...); err != nil {
		return err
	}
	st.w.Run(0) // runs the pending task that posts the opening balance
	return st.w.Replicas().Sync(background)
}

// failHome simulates an outage of the first (home) Region, and restarts the second Region's
// processes so that they use their local database replica.
func (st *stage) failHome() {
	st.addLine("ledger", "failure", "fail", "the Region fails: writes not yet replicated to R2 are lost")
	st.w.FailHome()
	for _, name := range nodesOfRegion2 {
		st.w.Reboot(st.w.Node(name))
	}
}

// postCorrection simulates an operator who adds Params.OtherAmount to the merchant's balance in the
// first Region.
func (st *stage) postCorrection() {
	p := st.w.NewProcess("operator")
	st.w.Go(p, 0, func() {
		st.creditMerchant(st.database(), "equity:corrections", "correction:1", st.p.OtherAmount)
		st.addLine("operator", "correction", "post", "adds %s to m1's balance (now %s)",
			dollars(st.p.OtherAmount), dollars(st.balances()[merchant]))
	})
}

// creditMerchant posts n minor units from the account from to the scenario's merchant, bypassing
// the payment service.
func (st *stage) creditMerchant(db store.DB, from, ref string, n int64) {
	now := st.clockTime()
	posting := ledger.Posting{Account: payments.MerchantAccount(merchant), Currency: currency, Amount: n, Ref: ref}

	st.recordErr(db.Update(background, store.Op{
		Name:   "ledger.post",
		Now:    now,
		Decide: func(tx *store.Tx) error { return ledger.Post(tx, from, posting, now) },
	}))
}

// recordReplicas waits for replication, then records the merchant's balance in each Region that is
// still up and which database holds the record of the payment's idempotency key.
func (st *stage) recordReplicas() {
	st.runAt(st.w.Now()+st.p.Lag, func() {})
	if !st.w.HomeFailed() {
		st.setFinal("m1 in R1", dollars(st.balance(0, merchant)))
	}
	st.setFinal("m1 in R2", dollars(st.balance(1, merchant)))

	if st.keyRecord().State != keyAbsent {
		location := choose(st.keyStore != nil, "the shared key store", "the ledger's database")
		st.setFinal("K1's record is in", location)
	}
}

// localWindows is the deduplication state that a Region does not replicate: a cache, and a producer
// session of a Kafka-like log.
type localWindows struct {
	cache   store.DB
	log     *topic.Topic
	session topic.Session
}

// offerReminder returns a scenario step that submits an overdue-invoice reminder to the
// deduplication cache and the Kafka-like log in node's Region. The step records whether each of
// them detects the reminder as a duplicate.
func offerReminder(node, tag string) func(*stage) {
	return func(st *stage) {
		place := choose(strings.HasSuffix(node, region2), "R2", "R1")
		at := st.localWindows[place]
		if at == nil {
			at = &localWindows{cache: newDB(), log: topic.New(1, time.Minute)}
			at.session = at.log.Open("")
			st.localWindows[place] = at
		}

		c := st.w.Node(node).Process().Clock()
		accept := window.Window{DB: at.cache, Clock: c}
		fresh := accept.Enter(background,
			window.Entry{Key: reminder, Request: tag, Length: st.p.RemindWindow}) == nil
		// Every reminder is appended with sequence number 0. The log therefore treats a second one in
		// the same session as a producer's retry, and drops it.
		written, err := at.log.Append(at.session, 0, queue.Message{ID: reminder}, c.Now())
		st.recordErr(err)

		toCache, toLog := choose(fresh, "new", "known"), choose(written, "new", "known")
		st.addLine(node, tag, "offer", "the reminder is %s to the cache of %s, its record %s to the log",
			toCache, place, toLog)
		st.setFinal(tag, toCache+" to the cache, "+toLog+" to the log")
	}
}
