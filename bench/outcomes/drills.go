package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// A drill is a set of faults. It does not depend on the library that is put through it.
type drill struct {
	name   string
	faults string // with the settings that decide the result
	calls  int
	lasts  time.Duration // roughly, so that long trials can start first

	lateBy  time.Duration // from a request that lands late until its effect
	backoff time.Duration // how long a library may rightly pause after the fault
	standby bool

	// firstRequest, if set, chooses the fate of the first request of each call.
	firstRequest func(number int) fate

	// inject, if set, runs while the workers make their calls.
	inject fault
}

// A fault returns when it is over.
type fault func(*trial, context.Context) error

const (
	downtime      = 5 * time.Second
	callsPerFault = 40
	lateBy        = 25 * time.Second
	longOutage    = 2 * time.Minute
	lostCommits   = 3 * time.Second
	promotion     = 10 * time.Second
)

var (
	crashes = &drill{
		name: "Kills",
		faults: fmt.Sprintf("Ten kills with immediate restarts; database down %s, provider %s",
			formatDuration(downtime), formatDuration(2*downtime)),
		calls:  600,
		lasts:  150 * time.Second,
		inject: (*trial).crashEverything,
	}
	lostReplies = &drill{
		name:         "Lost replies",
		faults:       "Ten lost replies, and a kill with an immediate restart",
		calls:        200,
		lasts:        100 * time.Second,
		firstRequest: amongDropped(replyLost),
		inject:       midway((*trial).replaceWorker),
	}
	lateRequests = &drill{
		name:         "Late requests",
		faults:       fmt.Sprintf("Ten requests land %s late", formatDuration(lateBy)),
		calls:        200,
		lasts:        80 * time.Second,
		lateBy:       lateBy,
		firstRequest: amongDropped(landsLate),
	}
	outageOfCalls = &drill{
		name:    "Outage",
		faults:  fmt.Sprintf("Calls fail for %s, while searches work", formatDuration(longOutage)),
		calls:   200,
		lasts:   300 * time.Second,
		backoff: 2 * longOutage,
		inject:  midway((*trial).outlastKeys),
	}
	lossyFailover = &drill{
		name: "Failover",
		faults: fmt.Sprintf("A failover loses %s of commits; promotion takes %s",
			formatDuration(lostCommits), formatDuration(promotion)),
		calls:   200,
		lasts:   120 * time.Second,
		standby: true,
		inject:  midway((*trial).failOver),
	}
)

// amongDropped returns a function that chooses what happens to each call's first request: one in 20
// gets the fate f, and one in 40 is dropped without effect. A worker sees the same error in both
// cases. A library that always calls again can therefore double some calls, and one that never does
// leaves others unmade. The remainders 7 and 13 are arbitrary, but never select the same call.
func amongDropped(f fate) func(int) fate {
	return func(number int) fate {
		switch {
		case number%20 == 7:
			return f
		case number%40 == 13:
			return dropped
		}
		return delivered
	}
}

// midway injects one fault, when a third of the calls have taken effect.
func midway(inject fault) fault {
	return func(t *trial, ctx context.Context) error {
		return t.injectAfter(ctx, t.drill.calls/3, inject)
	}
}

// injectAfter runs the fault inject once the given number of calls have taken effect. It goes by
// progress rather than time, so that a fast library cannot finish before the fault.
func (t *trial) injectAfter(ctx context.Context, calls int, inject fault) error {
	err := t.await(ctx, func() (bool, error) { return t.made() >= calls, nil })
	if err != nil {
		return fmt.Errorf("waiting for %d calls: %w", calls, err)
	}

	// The wait above ends just after a call has taken effect. Sleep for a varying time, so that the
	// fault does not always come at that point of a call.
	time.Sleep(latency(calls))

	made := t.made()
	if made == t.drill.calls {
		return errors.New("the calls ended before a fault")
	}
	t.log.Printf("fault after %d calls", made)
	return inject(t, ctx)
}

// crashEverything restarts the database, kills a worker ten times, and takes the provider down
// between the fifth and sixth kill. The faults are callsPerFault calls apart.
func (t *trial) crashEverything(ctx context.Context) error {
	kill := (*trial).replaceWorker
	restart := func(t *trial, _ context.Context) error { return t.primary.restart() }
	outage := func(t *trial, _ context.Context) error { return t.provider.outage() }

	faults := []fault{restart, kill, kill, kill, kill, kill, outage, kill, kill, kill, kill, kill}
	for i, inject := range faults {
		if err := t.injectAfter(ctx, (i+1)*callsPerFault, inject); err != nil {
			return err
		}
	}
	return nil
}

// outlastKeys keeps the provider failing until its keys have expired.
func (t *trial) outlastKeys(ctx context.Context) error {
	t.provider.setHealth(callsFail)
	defer t.provider.setHealth(healthy)
	return clock.System().Sleep(ctx, longOutage)
}

// failOver cuts replication, lets the primary commit for a while, and replaces it with the standby.
func (t *trial) failOver(ctx context.Context) error {
	// First wait until the standby has every enqueued call. If the failover lost a call's record
	// entirely, no library could recover it.
	replayed := fmt.Sprintf("pg_last_wal_replay_lsn() >= '%s'", t.enqueuedAt)
	if err := t.await(ctx, t.standby.holds(ctx, replayed)); err != nil {
		return fmt.Errorf("waiting for the standby: %w", err)
	}
	if err := t.standby.stopReplicating(ctx); err != nil {
		return err
	}
	if err := t.await(ctx, t.primary.holds(ctx, "NOT EXISTS (SELECT FROM pg_stat_replication)")); err != nil {
		return fmt.Errorf("waiting for replication to stop: %w", err)
	}

	before := t.made()
	time.Sleep(lostCommits)
	unrecorded := t.made() - before
	if unrecorded == 0 {
		return errors.New("no call was made while the standby was cut off")
	}
	t.log.Printf("%d calls took effect while the standby was cut off", unrecorded)

	if err := t.primary.crash(); err != nil {
		return err
	}

	// A cluster manager needs time to notice the crash. Meanwhile, the provider's search catches up.
	if err := clock.System().Sleep(ctx, promotion); err != nil {
		return err
	}
	return t.standby.control("promote")
}
