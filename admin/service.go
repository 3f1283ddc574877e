package admin

// This file has the methods for the service's own code, such as its health checks and audits.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Stats describes the backlog of one service: its unsent events, unhandled messages, dead letters
// and operations that await an operator's review.
type Stats struct {
	OutboxEvents      int64     // number of events committed but not yet sent
	OldestEventAt     time.Time // earliest Event.At of an unsent event; zero if there is none
	OutboxDeadLetters int64
	InboxDeadLetters  int64

	// Conflicts counts the external calls that await an operator's review
	// because evidence, such as a provider's response, contradicts their stored input or outcome.
	Conflicts int64

	// ConsumerLag is the number of unhandled messages of the client's slowest subscription (see
	// [Admin.Lag]), or -1 if it could not be measured. If the database serves as the queue
	// (Config.Queue is nil), it covers all of the service's subscriptions, not only this client's.
	ConsumerLag int64
}

// Stats counts the service's unsent events, unhandled messages, dead letters, and external calls
// with conflicting evidence that awaits an operator's review.
// It is cheaper than [Admin.Status], which also counts operations.
func (a *Admin) Stats(ctx context.Context) (Stats, error) {
	stats, _, err := a.service.Stats(ctx)
	return Stats(stats), err
}

// Lag returns the approximate number of messages that a subscription has yet to handle.
func (a *Admin) Lag(ctx context.Context, subscription string) (int64, error) {
	return a.service.Lag(ctx, subscription)
}

// FailingTasks returns the names of the tasks in [retryproof.Client.Run] whose every call has failed, without
// processing an item, for at least d. That includes a job of [retryproof.Client.Every] that has been failing in
// any replica. It performs no I/O and is meant for health checks.
func (a *Admin) FailingTasks(d time.Duration) []string { return a.service.FailingTasks(d) }

// RecordConflict logs an inconsistency that the application has detected, such as an order that was
// paid twice, and stores it as a conflict on operation id for an operator to review. It reports
// whether the conflict is new. The same detail is recorded only once per operation, even after the
// conflict is dismissed.
//
// The operation need not exist: after a restore from backup, a provider may report one that the
// database has lost. For such an operation, nothing is recorded while it has an open conflict, and
// a dismissed conflict can be opened again.
func (a *Admin) RecordConflict(ctx context.Context, id retrytype.ID, actor, detail string) (bool, error) {
	return a.service.RecordConflict(ctx, id, actor, detail)
}

// Unsubscribe deletes a subscription that the service no longer consumes, and its waiting messages,
// from the database. A subscription keeps collecting events until it is deleted. If Config.Queue is
// set, delete it at the broker afterwards.
//
// It returns [retrytype.CodeInProgress] until no process has run the subscription for 10 minutes, because a
// deployment that removes it may still be aborted. After any other error, call Unsubscribe again.
func (a *Admin) Unsubscribe(ctx context.Context, name string) error {
	return a.service.Unsubscribe(ctx, name)
}
