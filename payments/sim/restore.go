package sim

import (
	"math"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/store"
)

// Restore configures a database backup in the middle of a payment, and its restore.
type Restore struct {
	// AtCharge is the number, from 1, of the charge call at whose start the backup is taken. Zero means never.
	AtCharge int
	// After is the time from the backup to the restore.
	After time.Duration
	// Cold stops the service for over a minute, and the database gives no sign of the restore. Otherwise the
	// processes keep running and the driver reports a new lineage, as in a failover.
	Cold bool
}

// drawRestore adds a database restore to one plan in 6, unless the plan has two Regions. It then
// disables the settings that rely on data that cannot be rebuilt after a restore, such as voided
// idempotency keys. It also disables or shortens the delays that would exceed a call's deadline.
func (p *Plan) drawRestore(r dice) {
	if !r.oneIn(6) || p.Regions != nil {
		return
	}
	p.Restore = Restore{AtCharge: 1 + r.IntN(3), After: r.millis(0, 19999), Cold: r.oneIn(2)}
	p.ListRecords, p.SkipPending, p.Log, p.Totals = true, false, nil, Totals{}
	p.KeyRetention, p.Config.PSPWindow, p.Config.PSPWindowMargin = 0, 0, 0

	h, c := &p.Behavior, &p.Chaos
	h.Edit, h.Restore, h.TrustNotDone = 0, 0, 0.7
	c.Pause, c.Late, c.Stamp = 0, 0, 0
	c.MaxSlow, c.Skew = min(c.MaxSlow, time.Second), min(c.Skew, 400*time.Millisecond)
}

// backUpIfDue counts a charge call. If it is call number Options.Restore.AtCharge, it takes a
// backup of the database and schedules its restore.
func (w *World) backUpIfDue() {
	w.chargeCalls++
	if w.chargeCalls != w.options.Restore.AtCharge {
		return
	}

	w.outsiders++ // keeps the simulation running until compareUntilQuiet ends
	backup, takenAt := w.dump(app.Tables()...), w.now
	w.After(w.options.Restore.After, func() { w.restore(backup, takenAt) })
}

// dump returns all rows of the given tables in the primary database.
func (w *World) dump(tables ...*store.Schema) (all []store.Write) {
	for _, table := range tables {
		rows, err := w.home.List(background, store.List{Table: table, Limit: math.MaxInt})
		must(err)
		for _, row := range rows {
			all = append(all, store.Write{Key: table.Of(row), Row: row})
		}
	}
	return all
}

// restore replaces the contents of the database with backup, which was taken at takenAt, and rolls
// the auditor's view back to match. With Restore.Cold, it also stops every node for 65 seconds. It
// then starts the tasks that repair the loss.
func (w *World) restore(backup []store.Write, takenAt time.Duration) {
	w.counts.Restores++
	w.record("database", "restore", OutcomeOK, "")
	must(store.Empty(background, w.home, app.Tables()))
	for _, write := range backup {
		must(w.home.Update(background, store.Op{Decide: func(tx *store.Tx) error {
			tx.SetRow(write.Key, write.Row)
			return nil
		}}))
	}
	w.audit.failover(takenAt)

	if w.options.Restore.Cold {
		w.sites[0].failed = true // nothing restarts meanwhile
		for _, n := range w.nodes {
			n.p.Kill()
		}
		w.After(65*time.Second, func() {
			w.sites[0].failed = false
			for _, n := range w.nodes {
				w.Reboot(n)
			}
		})
	}
	w.watchCredits("resolver-1")
	w.compareUntilQuiet(w.now)
}

// compareUntilQuiet runs the service's comparison with the processor every 20 seconds after a
// restore, which rebuilds lost payments. It stops once quietAfter has passed since the restore and
// the last fault. A comparison that fails is covered by the next one.
func (w *World) compareUntilQuiet(restoredAt time.Duration) {
	w.After(20*time.Second, func() {
		w.wakeTotals()
		if n := w.Node("resolver-1"); !n.p.dead {
			w.Go(n.p, 0, func() { _, _ = n.System.Repair.CompareOnce(background) })
		}

		partition := w.options.Partition
		if w.healed && w.now > max(w.healedAt, restoredAt, partition.From+partition.For)+quietAfter {
			w.outsiders-- // lets the simulation end; see backUpIfDue
		} else {
			w.compareUntilQuiet(restoredAt)
		}
	})
}

// Lineage returns a value that changes when the database is restored while the processes keep running,
// which is how the service notices the restore. It returns "" if the simulation has no restore, or
// stops the service for it (Restore.Cold). The service then sees a driver that cannot detect a
// restore.
func (d *DB) Lineage() string {
	switch r := d.w.options.Restore; {
	case r.AtCharge == 0 || r.Cold:
		return ""
	case d.w.counts.Restores > 0:
		return "restored"
	}
	return "original"
}

// recheck looks up each paid order after a restore, as a shop does before it ships, and pays again if the
// service does not know the payment.
func (b *Buyer) recheck() {
	w := b.w
	// If the backup has been taken, wait for its restore.
	for w.chargeCalls >= w.options.Restore.AtCharge && w.counts.Restores == 0 {
		w.sleep(time.Second)
	}
	for _, i := range b.Intents {
		for try := 0; i.Done == "SUCCEEDED" && try < 40; try++ {
			r, ok := b.send(getPayment(b, i, i.Key))
			if ok && r.Status == http.StatusNotFound {
				i.Done, i.Key = "", i.Key+"-unpaid"
				b.pay(i)
			}
			if ok && r.Status < http.StatusInternalServerError {
				break
			}
			w.sleep(2 * time.Second)
		}
	}
}
