package random

import (
	"cmp"
	"context"
	"math"
	"slices"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// planFaults plans the faults that strike at any time. The others are injected where they occur: in
// connection, brokerConnection, provider and the shop's callbacks.
func (w *world) planFaults() {
	for range w.times(kills, 3) {
		slot := &w.slots[w.rand.IntN(len(w.slots))]
		w.planWithin(w.faultsLast, func() { slot.Load().kill() })
	}
	for range w.times(gracefulStops, 4) {
		slot := &w.slots[w.rand.IntN(len(w.slots))]
		w.planWithin(w.faultsLast, func() { slot.Load().stop() })
	}

	for range w.times(databaseOutages, 2) {
		w.planOutage("the database", &w.database.down, time.Minute)
	}
	if w.has(brokerFaults) {
		w.planOutage("the broker", &w.broker.down, 2*w.faultsLast)
	}
	for range w.times(providerOutages, 2) {
		p := oneOf(w, w.providers...)
		w.planOutage(p.name, &p.down, 2*w.faultsLast)
	}
	for range w.times(failingSearch, 2) {
		p := oneOf(w, w.providers...)
		w.planOutage("the search of "+p.name, &p.searchDown, 3*time.Minute)
	}

	for range w.times(keyStore, 2) {
		if w.has(strongClaims) || w.chance(50) {
			w.planOutage("the key store", &w.keyStore.down, 20*time.Second)
		} else {
			w.planWithin(w.faultsLast, w.emptyKeyStore)
		}
	}

	switch {
	case w.has(restores, failover):
		pause := w.upTo(oneOf(w, time.Second, 2*time.Minute))
		w.planWithin(w.faultsLast/2, func() {
			w.loseCommits()
			if w.has(secondLoss) {
				time.Sleep(pause)
				w.loseCommits()
			}
		})
	case w.has(switchover):
		w.planWithin(w.faultsLast, w.switchOver)
	}
}

func (w *world) emptyKeyStore() {
	w.log("", "the key store loses its data")
	check(store.Empty(background, w.keyStore.primary.Load(), retryproof.Tables()))
}

// A promotion is a switchover that has happened.
type promotion struct {
	at        time.Time
	witnesses []*replica // that were running shortly before
}

// switchOver promotes a standby that has every commit. An operator then says so, unless the shop has
// declared it and its replicas were there to watch.
func (w *world) switchOver() {
	time.Sleep(3 * time.Second) // for the first heartbeat
	witnesses, since := slices.Clone(w.replicas()), time.Now()
	time.Sleep(2 * time.Second)

	w.noteSentEmails()
	w.log("", "SWITCHOVER")
	w.switchedOver.Store(&promotion{at: time.Now(), witnesses: witnesses})
	w.promote(w.database.primary.Load().database, true)
	w.awaitDiscovery()

	if w.sawLosslessSwitchover(witnesses, since) {
		return
	}

	time.Sleep(w.upTo(10 * time.Second))
	if !w.insist(command(admin.NothingLost, "switchover")) {
		w.violate(uselessAction, nil, "the operator cannot state that the switchover lost nothing")
	}
}

// sawLosslessSwitchover reports whether the shop has declared its failovers lossless, and the witnesses
// have been its only replicas, and healthy, since the given time.
func (w *world) sawLosslessSwitchover(witnesses []*replica, since time.Time) bool {
	absent := slices.ContainsFunc(witnesses, func(r *replica) bool {
		return r.stopping.Load() != nil || !r.undisturbedSince(since)
	})
	return w.settings.client.Topology.LosslessFailovers && !absent && slices.Equal(witnesses, w.replicas())
}

func (w *world) planOutage(name string, down *spell, longest time.Duration) {
	d := w.faultDuration(longest)
	w.planWithin(w.faultsLast, func() {
		w.log("", "%s is down for %v", name, d)
		down.last(d)
		down.wait()
	})
}

// promote makes db the primary. visible is whether the driver can tell.
func (w *world) promote(db database, visible bool) {
	former := w.database.primary.Load()
	next := &primary{database: db, timeline: former.timeline + 1, lineage: former.lineage}
	if visible {
		next.lineage++
	}
	w.database.primary.Store(next)
}

// loseCommits takes a backup and later returns to it, either in a failover under the running
// replicas or in a restore as the guide describes it.
func (w *world) loseCommits() {
	// A backup is most interesting in the middle of some work.
	time.Sleep(time.Second)
	for range 1 + w.rand.IntN(4) {
		w.awaitCommit()
	}
	synctest.Wait()
	backup, takenAt := w.backUp(), time.Now()
	w.log("", "BACKUP")
	time.Sleep(w.upTo(20 * time.Second))

	unannounced := w.has(sameTimeline) && w.awaitWitnesses(takenAt)
	if w.has(restores) {
		w.killAll()
		time.Sleep(90 * time.Second)
	} else if w.chance(50) {
		w.awaitCommit() // a replica that has just written is about to read the result
	}

	synctest.Wait()
	w.log("", "BACK TO THE BACKUP (on the same timeline: %v)", unannounced)
	for _, v := range w.observe() {
		v.note(func(f *facts) {
			f.lostOutcome = statusOf[v.record.State]
			f.recordedBeforeLoss = f.recordedBeforeLoss || v.record.ID != "" || len(f.calls) > 0
			f.claimedBeforeLoss = f.claimedBeforeLoss || v.record.State == retrytype.StatePending
		})
	}
	w.noteAwaitedStops()
	w.lossUnnoticed.Store(unannounced)
	w.promote(backup, !unannounced)
	w.rewind(takenAt)
	w.rewindCheckouts()
	w.rewindEmails()

	if w.has(restores) {
		must(w.console().Submit(background, command(admin.Restored, "backup")))
		if w.has(pauses) {
			w.reviewDueWork()
		}
		w.startAll()
	}
	if unannounced {
		w.awaitCalm()
		w.lossUnnoticed.Store(false)
	}
	w.awaitDiscovery()

	if w.has(wrongStatement) {
		w.act(command(admin.NothingLost, "wrong"))
	}

	// After a failover, nothing may show that this is wrong. A restore is on record.
	if w.has(restores) && w.has(blunders) {
		status := w.act(command(admin.NothingLost, "blunder"))

		// A silence or a new lineage is a further possible loss, which the statement may rule out.
		if status == admin.Done && !w.has(restoreCheck, failover, switchover) {
			w.violate(unfounded, nil, "nothing-lost has overruled a recorded restore")
		}
	}
}

// awaitCommit returns when a replica's next commit is on its way back to it, or after five seconds.
func (w *world) awaitCommit() {
	select {
	case <-w.database.committed:
	case <-time.After(5 * time.Second):
	}
}

// awaitWitnesses reports whether a provider has been called since a backup was taken. If so, it waits
// until every replica must know that. Otherwise nothing would tell the backup from the database.
func (w *world) awaitWitnesses(takenAt time.Time) bool {
	var since []time.Time
	for _, j := range w.jobs() {
		for _, c := range j.seen().calls {
			if c.began.After(takenAt) {
				since = append(since, c.began)
			}
		}
	}
	if len(since) == 0 {
		return false
	}

	firstCall := slices.MinFunc(since, time.Time.Compare)
	time.Sleep(time.Until(firstCall.Add(w.counterLag())))

	// A replica that has had trouble just before the call may have been backing off since.
	if !w.wasCalmSince(firstCall.Add(-calmPeriod)) {
		w.awaitCalm()
	}
	return true
}

// counterLag returns how long after a call every healthy replica knows of it, as docs/library/lost-commits.md says.
func (w *world) counterLag() time.Duration {
	poll := cmp.Or(w.settings.client.PollInterval, time.Second) * 5 / 4 // with its jitter

	raised := time.Second + poll + slowStatement
	if len(w.slots) == 1 {
		return raised
	}
	return raised + 10*time.Second + poll + slowStatement
}

// calmPeriod exceeds a replica's longest pause after errors, and that between two reads of the counter.
const calmPeriod = 15 * time.Second

// wasCalmSince reports whether no replica has had trouble with the database since t.
func (w *world) wasCalmSince(t time.Time) bool {
	troubled := func(r *replica) bool { return r.hadTrouble(t, time.Now()) || r.isStalled() }
	return !slices.ContainsFunc(w.replicas(), troubled)
}

// awaitCalm waits until the replicas have reached the database for long enough that even an idle one
// has compared notes with it.
func (w *world) awaitCalm() {
	for calm := false; !calm; {
		since, wasDown := time.Now(), w.database.down.active()
		time.Sleep(calmPeriod)

		calm = !wasDown && w.wasCalmSince(since)
		calm = calm || time.Since(w.began) > w.recoveryBound()
	}
}

// awaitDiscovery waits until a replica must have noticed a failover. The library cannot know when
// that happened, so it has to doubt all work that was submitted until then.
func (w *world) awaitDiscovery() {
	for noticed := false; !noticed; {
		r, since := oneOf(w, w.replicas()...), time.Now()
		time.Sleep(4 * time.Second)

		// A replica that is backing off has no trouble during an outage, because it sends nothing.
		connected := !w.database.down.active() && !r.hadTrouble(since, time.Now())
		noticed = connected && r.stopping.Load() == nil && restore.Checked(background, r.client) == nil
		noticed = noticed || time.Since(w.began) > w.recoveryBound()
	}
	for _, j := range w.jobs() {
		j.note(func(f *facts) { f.doubted = true })
	}
}

func (w *world) backUp() database {
	source := w.database.primary.Load()
	backup := memory.NewFrom(w.rand)
	backup.SetID(source.ID())

	for _, table := range slices.Concat(retryproof.Tables(), shopTables) {
		var writes []store.Write
		for _, row := range must(source.List(background, store.List{Table: table, Limit: math.MaxInt})) {
			writes = append(writes, store.Write{Key: table.Of(row), Row: row})
		}
		check(backup.Session().Write(background, writes))
	}
	return backup
}

// rewind tells the oracle what no library can keep: the responses since the backup, and the jobs
// of which it has no trace.
func (w *world) rewind(takenAt time.Time) {
	for _, v := range w.observe() {
		v.note(func(f *facts) {
			f.rewound = f.rewound || !v.record.State.Final()
			f.calledBeforeLoss = len(f.calls) > 0
			notDue := v.record.NextAttemptAt.After(time.Now()) || v.record.ID == "" && v.at.After(time.Now())
			for _, c := range f.calls {
				if c.began.After(takenAt) && c.result != callRejected {
					f.lostCalls++
				}
			}
			if notDue && f.hurried && f.lostCalls > 0 {
				f.calledEarly = true
			}
			if v.record.State.Final() {
				f.lostOutcome = ""
			}
			if v.record.State == retrytype.StateFailed && f.calledAgain() > 0 && f.lostCalls > 0 {
				f.reopened = true
			}
			if v.parent == nil && v.record.ID == "" && v.count(booked) == 0 {
				f.vanished = true
			}
			for i, r := range f.responses {
				if !r.at.Before(takenAt) {
					f.responses[i].status = pending
					f.responses[i].lost = cmp.Or(r.lost, r.status)
				}
			}
		})
	}
}

// rebuildable reports whether the shop's check recreates a job that the database has lost.
func (w *world) rebuildable(j *job) bool {
	if j.provider == nil || j.api == viaMiddleware {
		return false
	}
	return w.has(restoreCheck) && j.provider.searchable && !j.soldOut
}

// compareWithProviders is the shop's function for restore.RequireCheck.
func (r *replica) compareWithProviders(ctx context.Context, _ bool) error {
	for _, j := range r.world.jobs() {
		effects := j.seen().effects
		if !r.world.rebuildable(j) || len(effects) == 0 || time.Since(effects[0].sentAt) > 2*day {
			continue
		}

		first := effects[0]
		rebuilt, err := r.runners[j.provider].restore(ctx, first.attempt.Scope, j.order, first.sentAt)
		if err != nil {
			return err
		}
		if rebuilt {
			r.world.log(j.Job, "%s rebuilds it", r)
		}
	}
	return r.restoreCheckouts(ctx)
}
