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

// region2 ends the names of what is in the second Region.
const region2 = " R2"

var nodesOfRegion2 = []string{"api R2", "resolver R2", "relay R2", "w R2"}

// writes is the Region, counted from 0, to whose copy of the ledger the running process writes.
func (st *stage) writes() int {
	if st.w.HomeFailed() || st.setting.everywhere && strings.HasSuffix(st.w.Running(), region2) {
		return 1
	}
	return 0
}

// stores are the databases of the running process, read without a note or a fault.
func (st *stage) stores() payments.Stores { return st.copies[st.writes()] }

// placed gives the databases and the queue of the second Region columns of their own.
func (st *stage) placed(where string) string {
	if st.setting.regions == nil {
		return where
	}
	inDatabase := where == "ledger" || where == "keys" && st.setting.regions.Keys == nil
	if inDatabase && st.writes() == 1 || where == "queue" && strings.HasSuffix(st.w.Running(), region2) {
		return where + region2
	}
	return where
}

// openRegion2 boots the second Region, which knows what was written before the story.
func (st *stage) openRegion2() error {
	if st.setting.regions == nil {
		return nil
	}
	if err := st.w.Boot(1, false, nodesOfRegion2...); err != nil {
		return err
	}
	st.w.Run(0)
	return st.w.Copies().Sync(background)
}

// failHome ends the first Region. The processes of the second start again, with their own copy of the
// ledger.
func (st *stage) failHome() {
	st.say("ledger", "failure", "fail", "the Region fails: what R2's copy does not have yet is lost")
	st.w.FailHome()
	for _, name := range nodesOfRegion2 {
		st.w.Reboot(st.w.Node(name))
	}
}

// correct lets a clerk add to m1's balance, in the home Region.
func (st *stage) correct() {
	p, d := st.w.Enter("clerk")
	st.w.Go(p, 0, func() {
		st.note(d.Store.Ledger.Post(background, []ledger.Posting{{Account: "equity:corrections", Currency: currency, Amount: -st.p.OtherAmount, Ref: "correction:1"},
			{Account: payments.MerchantAccount(merchant), Currency: currency, Amount: st.p.OtherAmount, Ref: "correction:1"}}, d.Clock.Now()))
		st.say("clerk", "correction", "post", fmt.Sprintf("adds %s to m1's balance (now %s)", amount(st.p.OtherAmount), amount(st.balances()[merchant])))
	})
}

// copiesHold writes down m1's balance in both copies, once everything has arrived.
func (st *stage) copiesHold() {
	st.moment(st.w.Now()+st.p.Lag, func() {})
	for i, name := range []string{"R1", "R2"} {
		b, err := st.copies[i].Ledger.Balance(background, payments.MerchantAccount(merchant), currency)
		if err == nil {
			st.end("m1 in "+name, amount(b))
		}
	}
	if shared := st.setting.regions.Keys; shared != nil {
		k, err := shared.LookKey(background, effect.GetParams{Scope: scopeK1, GuardID: retryproof.DeriveScoped("pay", scopeK1), Now: sim.Epoch.Add(st.w.Now())})
		if err == nil && k != nil {
			st.end("K1's record is in", "the shared key store")
		}
	} else if k := st.keyRecord(); k.State != "absent" {
		st.end("K1's record is in", "the ledger's database")
	}
}

// near is what a Region remembers for a while, beside its queue: a cache, and the session of a log's producer.
type near struct {
	cache   store.DB
	log     *topic.Topic
	session topic.Session
}

// offer brings a reminder and a record to the windows of a node's Region, which may know them.
func offer(node, tag string) func(*stage) {
	return func(st *stage) {
		place := "R1"
		if strings.HasSuffix(node, region2) {
			place = "R2"
		}
		at := st.near[place]
		if at == nil {
			at = &near{cache: memory.NewFrom(sim.SameLedger{}), log: topic.New(1, time.Minute)}
			at.session = at.log.Open("")
			st.near[place] = at
		}
		c := st.w.Node(node).Process().Clock()
		accept := window.Window{DB: at.cache, Clock: c}
		fresh := accept.Enter(background, window.Entry{Key: reminder, Request: tag, Length: st.p.RemindWindow}) == nil
		written, err := at.log.Append(at.session, 0, queue.Message{ID: reminder}, c.Now())
		st.note(err)
		says := map[bool]string{true: "new", false: "known"}
		st.say(node, tag, "offer", "the reminder is "+says[fresh]+" to the cache of "+place+", its record "+says[written]+" to the log")
		st.end(tag, says[fresh]+" to the cache, "+says[written]+" to the log")
	}
}
