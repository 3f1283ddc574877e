// Package queuetest is the conformance suite for queue drivers.
//
// [Run] tests the contract of package queue and every [queue.Features] field that the driver
// declares. The suite is itself tested against mutants, drivers with one deliberate defect each.
// It cannot detect a broker that acknowledges writes before they are durable.
package queuetest

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// Windows holds the timeouts that a test case requests. A driver that cannot configure them
// ignores them and declares its actual values in its features.
type Windows struct {
	DedupWindow time.Duration
	Visibility  time.Duration
}

// Driver is an empty queue for the exclusive use of one test case.
type Driver struct {
	// Queue is the queue under test.
	Queue queue.Queue

	// Advance moves the driver's virtual clock. If it is nil, the suite waits in real time.
	Advance func(d time.Duration)

	// Reopen closes the queue and opens it again. If it is nil, the restart cases are skipped.
	Reopen func(t testing.TB) queue.Queue
}

// Open returns a new Driver and registers its cleanup with t.
type Open func(t testing.TB, w Windows) Driver

// Traits holds the suite's tolerances. The zero value suits a driver with a virtual clock.
type Traits struct {
	// Slack is the resolution of the driver's timers.
	Slack time.Duration

	// Patience is how long the suite waits for an overdue delivery.
	Patience time.Duration

	// Settle is how long the suite waits to confirm that nothing is delivered.
	Settle time.Duration

	// SizeSlack is the number of bytes by which an accepted body may exceed MaxMessageBytes.
	SizeSlack int

	// SharedLanes allows a blocked group to hold back up to half of the other groups.
	SharedLanes bool

	// short is the visibility timeout of the cases that wait for it to expire.
	short time.Duration
}

// Run runs each conformance case as a parallel subtest.
func Run(t *testing.T, tr Traits, open Open) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.test(t, tr, open)
		})
	}
}

type testCase struct {
	name string
	run  func(r *run)
}

// test runs the case. A failure on a machine that was too slow for the case's timeouts is
// inconclusive, so the case is repeated up to three times with doubled timeouts.
func (c testCase) test(t testing.TB, tr Traits, open Open) {
	t.Helper()
	tr.short = time.Second
	for left := 3; !c.finishes(&run{TB: t, tr: tr, openDriver: open, last: left == 0}); left-- {
		tr.short, tr.Slack = 2*tr.short, 2*tr.Slack
	}
}

// finishes runs the case once and reports whether the result was conclusive.
func (c testCase) finishes(r *run) bool {
	defer func() {
		if p := recover(); p != nil && p != (tooSlow{}) {
			panic(p)
		}
	}()
	c.run(r)
	return true
}

var cases = []testCase{
	{"Send_Delivers", sendDelivers},
	{"Ack_RemovesMessage", ackRemovesMessage},
	{"Receive_EmptyIsNotError", receiveEmptyIsNotError},
	{"Receive_RespectsLimit", receiveRespectsLimit},
	{"Context_CancelLosesNothing", contextCancelLosesNothing},
	{"Send_PreservesBody", sendPreservesBody},
	{"Send_PreservesUnusualNames", sendPreservesUnusualNames},
	{"Send_RequiresIDAndGroup", sendRequiresIDAndGroup},
	{"Send_RejectsOversized", sendRejectsOversized},
	{"Dedup_DropsDuplicate", dedupDropsDuplicate},
	{"Dedup_WindowIsFixed", dedupWindowIsFixed},
	{"Dedup_WindowExtends", dedupWindowExtends},
	{"Dedup_OutlivesAck", dedupOutlivesAck},
	{"Dedup_IgnoresBody", dedupIgnoresBody},
	{"Dedup_Scope", dedupScope},
	{"Dedup_ConcurrentSends", dedupConcurrentSends},
	{"Group_KeepsOrder", groupKeepsOrder},
	{"Group_KeepsOrderOnRedelivery", groupKeepsOrderOnRedelivery},
	{"Group_HasOneReceiver", groupHasOneReceiver},
	{"Group_DoesNotBlockOthers", groupDoesNotBlockOthers},
	{"Group_ConcurrentReceivers", groupConcurrentReceivers},
	{"Visibility_Redelivers", visibilityRedelivers},
	{"Extend_KeepsDelivery", extendKeepsDelivery},
	{"Attempt_CountsDeliveries", attemptCountsDeliveries},
	{"Receipt_StaleIsIgnored", receiptStaleIsIgnored},
	{"Receipt_UsedIsIgnored", receiptUsedIsIgnored},
	{"Nack_DelaysMessage", nackDelaysMessage},
	{"Nack_DelaysNoOtherGroup", nackDelaysNoOtherGroup},
	{"Nack_WithoutDelay", nackWithoutDelay},
	{"Restart_KeepsMessages", restartKeepsMessages},
	{"Restart_KeepsDedupWindow", restartKeepsDedupWindow},
}
