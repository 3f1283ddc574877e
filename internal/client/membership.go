package client

// A broker gives each replica a share of a subscription's partitions, and takes it back only when the
// replica stops responding. A replica that has lost its database still responds, so it must leave.

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

const (
	// leaveAfter is how long the readiness check must fail before the process leaves. It is longer than a
	// restart or a usual failover of the database, in which no other replica could do better.
	leaveAfter = 20 * time.Second

	// recheckReadyAfter is how long a readiness check that has passed is not repeated. It limits the
	// writes of a process whose errors have another cause, such as a failing handler.
	recheckReadyAfter = 5 * time.Second
)

// membership is the state that decides whether this process receives from a topic's broker.
// Each topic has its own, so that a broker which does not respond keeps no other from being left or rejoined.
type membership struct {
	left atomic.Bool

	mu           sync.Mutex // never held during I/O
	passedAt     time.Time  // when the last readiness check that passed began
	failingSince time.Time  // when the first of the failed checks since then began, or zero
}

// record takes the result of a readiness check that began at the given time. It returns for how
// long every check had failed by then.
func (m *membership) record(began time.Time, err error) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err == nil {
		m.passedAt, m.failingSince = began, time.Time{}
		return 0
	}
	if m.failingSince.IsZero() {
		m.failingSince = began
	}
	return began.Sub(m.failingSince)
}

func (m *membership) lastChecks() (passedAt time.Time, failing bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.passedAt, !m.failingSince.IsZero()
}

func (t *Topic) addMembershipTask(broker queue.Queue) {
	t.client.tasks.Add(worker.Loop{
		Name:       t.task("membership"),
		Step:       func(ctx context.Context) (int, error) { return 0, t.checkMembership(ctx, broker) },
		Idle:       time.Second,
		MaxBackoff: time.Second,

		// The process may live on after Client.Run has returned, as while its HTTP server drains.
		Drain: func(ctx context.Context) {
			if err := t.leave(ctx, broker); err != nil {
				t.logger.Warn("could not leave the subscriptions at shutdown", "error", err)
			}
		},
	})
}

// checkMembership leaves the broker's subscriptions once the readiness check has failed for
// leaveAfter, and lets their tasks receive again when it passes. In between it returns the check's
// error, so that the process does not look healthy while those tasks are idle.
func (t *Topic) checkMembership(ctx context.Context, broker queue.Queue) error {
	began := t.client.config.Clock.Now()
	if !t.readinessInDoubt(began) {
		return nil
	}

	notReady := t.client.manifest.Ready(worker.UntilShutdown(ctx))
	if worker.Stopping(ctx) {
		return nil
	}
	failedFor := t.membership.record(began, notReady)

	if notReady == nil {
		if t.membership.left.Swap(false) {
			t.logger.Info("rejoining the subscriptions: the readiness check has passed")
		}
		return nil
	}
	if failedFor < leaveAfter {
		return nil
	}

	if !t.membership.left.Swap(true) {
		t.logger.Warn("leaving the subscriptions to the other replicas until the readiness check passes",
			"failed_for", failedFor.Round(time.Second), "error", notReady)
	}

	// Leave after every failed check, because a worker that was about to receive may have joined again.
	return errors.Join(notReady, t.leave(ctx, broker))
}

// readinessInDoubt reports whether the readiness check should run now. The check is a write, so a
// healthy process does without it. Other tasks poll the database anyway, and their errors reveal an
// outage even if no message arrives or every handler hangs.
func (t *Topic) readinessInDoubt(now time.Time) bool {
	passedAt, failing := t.membership.lastChecks()
	if failing {
		return true
	}
	return now.Sub(passedAt).Abs() >= recheckReadyAfter && t.client.tasks.ErredSince(passedAt)
}

// leave gives this process's share of the topic's subscriptions to the other replicas.
func (t *Topic) leave(ctx context.Context, broker queue.Queue) error {
	ctx, cancel := t.client.bound(ctx)
	defer cancel()

	var mu sync.Mutex
	var errs []error
	names := slices.Sorted(maps.Keys(t.subscriptions()))
	worker.Each(t.client.config.Clock, names, len(names), func(name string) {
		err := broker.Leave(ctx, name)

		mu.Lock()
		defer mu.Unlock()
		errs = append(errs, err)
	})
	return errors.Join(errs...)
}
