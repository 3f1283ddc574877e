package random

// This file rolls back the release in which auditing began to subscribe to "taxed" events. The
// operator deploys that release again when they end the open work. Each such event of the first ten
// minutes must be handled once, or be a dead letter until then.

import (
	"context"
	"strings"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// unaudited is the kind of row that marks a "taxed" event which no release has wanted for some time.
const unaudited = "unaudited"

// auditedFor is how long after the start the newer release certainly counts as running.
const auditedFor = 10*time.Minute - 2*clockError

func (w *world) planRollback() {
	if !w.has(rollback) {
		return
	}
	w.newerTypes = oneOf(w, nil, []string{placed, taxed})
	w.formerReleaseAge = oneOf(w, time.Minute, 12*time.Minute, 6*day)

	w.planWithin(w.faultsLast, func() {
		w.log("", "ROLLBACK")
		w.rolledBack.Store(true)
		for _, r := range w.replicas() {
			r.stop()
		}
	})
}

// auditedTypes returns the types of auditing in a process that starts now.
func (w *world) auditedTypes() []string {
	if w.rolledBack.Load() {
		return []string{placed}
	}
	return w.newerTypes
}

// deployBothReleases leaves the traces of the former release, and then those of the newer one.
func (w *world) deployBothReleases() {
	if w.has(rollback) {
		w.runAuditor([]string{placed}, w.formerReleaseAge)
		w.runAuditor(w.newerTypes, 0)
	}
}

// runAuditor runs a process until it is idle, as if that had been some time ago. No event exists yet.
func (w *world) runAuditor(types []string, ago time.Duration) {
	client := must(retryproof.New(w.database.primary.Load().database, retryproof.Config{
		Service:    service,
		IDPrefixes: w.settings.client.IDPrefixes,
		Topology:   retryproof.TopologyConfig{ShardKey: w.settings.client.Topology.ShardKey},
		Clock:      skewedClock{Clock: clock.System(), skew: -ago},
		Logger:     discard,
		Rand:       w.rand,
	}))
	handle := func(context.Context, store.DB, retryproof.Message) error { return errPlanned }
	check(client.Subscribe(auditing, handle, retryproof.SubscriptionConfig{Types: types}))

	ctx, cancel := context.WithCancel(background)
	ended := make(chan error)
	go func() { ended <- client.Run(ctx) }()
	synctest.Wait()
	cancel()
	check(<-ended)
}

// skipsTaxes reports whether auditing may skip a "taxed" event that is published now.
func (w *world) skipsTaxes() bool { return w.rolledBack.Load() && time.Since(w.began) > auditedFor }

// lacksHandler reports whether the rollback explains a dead letter.
func (w *world) lacksHandler(letter admin.DeadLetter) bool {
	ofAddedType := letter.Subscription == auditing && letter.Type == taxed
	blamesRelease := strings.Contains(letter.Reason, "rolled back") || strings.Contains(letter.Reason, "unknown message type")
	return w.has(rollback) && ofAddedType && blamesRelease
}

// rollForward deploys the newer release again.
func (w *world) rollForward() {
	if !w.rolledBack.Load() {
		return
	}
	w.killAll()
	w.rolledBack.Store(false)
	w.startAll()
	w.awaitCheck()
}
