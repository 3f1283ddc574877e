package story

import (
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/sim/topic"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// region2 is the name suffix of every actor in the second Region.
const region2 = " R2"

var nodesOfRegion2 = []string{"api R2", "resolver R2", "relay R2", "w R2"}

// activeRegion returns the index of the Region whose replica the running process writes to.
func (st *stage) activeRegion() int {
	if st.w.HomeFailed() || st.env.multiWriter && strings.HasSuffix(st.w.Running(), region2) {
		return 1
	}
	return 0
}

// stores are the databases of the running process, read without a note or a fault.
func (st *stage) stores() payments.Stores { return st.copies[st.activeRegion()] }

// laneFor maps the second Region's databases and queue to separate timeline columns.
func (st *stage) laneFor(where string) string {
	if st.env.regions == nil {
		return where
	}
	inDatabase := where == "ledger" || where == "keys" && st.env.regions.Keys == nil
	if inDatabase && st.activeRegion() == 1 ||
		where == "queue" && strings.HasSuffix(st.w.Running(), region2) {
		return where + region2
	}
	return where
}

// openRegion2 starts the second Region and replicates the opening balance to it.
func (st *stage) openRegion2() error {
	if st.env.regions == nil {
		return nil
	}
	if err := st.w.Boot(1, false, nodesOfRegion2...); err != nil {
		return err
	}
	st.w.Run(0)
	return st.w.Copies().Sync(background)
}

// failHome fails the first Region and restarts the second Region's processes on their local
// replica.
func (st *stage) failHome() {
	st.addLine("ledger", "failure", "fail", "the Region fails: writes not yet replicated to R2 are lost")
	st.w.FailHome()
	for _, name := range nodesOfRegion2 {
		st.w.Reboot(st.w.Node(name))
	}
}

// postCorrection adds a manual correction to m1's balance in the home Region.
func (st *stage) postCorrection() {
	p, d := st.w.Enter("operator")
	st.w.Go(p, 0, func() {
		st.recordErr(d.Store.Ledger.Post(background, []ledger.Posting{
			{
				Account:  "equity:corrections",
				Currency: currency,
				Amount:   -st.p.OtherAmount,
				Ref:      "correction:1",
			},
			{
				Account:  payments.MerchantAccount(merchant),
				Currency: currency,
				Amount:   st.p.OtherAmount,
				Ref:      "correction:1",
			},
		},
			d.Clock.Now()))
		st.addLine("operator", "correction", "post",
			fmt.Sprintf("adds %s to m1's balance (now %s)", amount(st.p.OtherAmount),
				amount(st.balances()[merchant])))
	})
}

// recordReplicas waits for replication, then records m1's balance in both Regions and the
// location of K1's record.
func (st *stage) recordReplicas() {
	st.runAt(st.w.Now()+st.p.Lag, func() {})
	for i, name := range []string{"R1", "R2"} {
		b, err := st.copies[i].Ledger.Balance(background, payments.MerchantAccount(merchant), currency)
		if err == nil {
			st.setFinal("m1 in "+name, amount(b))
		}
	}
	if shared := st.env.regions.Keys; shared != nil {
		k, err := shared.LookKey(background, effect.GetParams{
			Scope:   scopeK1,
			GuardID: retryproof.DeriveScoped("pay", scopeK1),
			Now:     sim.Epoch.Add(st.w.Now()),
		})
		if err == nil && k != nil {
			st.setFinal("K1's record is in", "the shared key store")
		}
	} else if k := st.keyRecord(); k.State != "absent" {
		st.setFinal("K1's record is in", "the ledger's database")
	}
}

// localWindows is a Region's unreplicated deduplication state: a cache and a log producer
// session.
type localWindows struct {
	cache   store.DB
	log     *topic.Topic
	session topic.Session
}

// offerReminder returns a step that submits the same reminder to the cache and the log of
// node's Region, and records whether each detects a duplicate.
func offerReminder(node, tag string) func(*stage) {
	return func(st *stage) {
		place := "R1"
		if strings.HasSuffix(node, region2) {
			place = "R2"
		}

		at := st.localWindows[place]
		if at == nil {
			at = &localWindows{cache: memory.NewFrom(sim.SameLedger{}), log: topic.New(1, time.Minute)}
			at.session = at.log.Open("")
			st.localWindows[place] = at
		}

		c := st.w.Node(node).Process().Clock()
		accept := window.Window{DB: at.cache, Clock: c}
		fresh := accept.Enter(background,
			window.Entry{Key: reminder, Request: tag, Length: st.p.RemindWindow}) == nil
		written, err := at.log.Append(at.session, 0, queue.Message{ID: reminder}, c.Now())
		st.recordErr(err)
		label := map[bool]string{true: "new", false: "known"}
		st.addLine(node, tag, "offer",
			"the reminder is "+label[fresh]+" to the cache of "+place+", its record "+label[written]+" to the log")
		st.setFinal(tag, label[fresh]+" to the cache, "+label[written]+" to the log")
	}
}
