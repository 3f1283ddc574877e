package control

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// Operator holds the functions of a retryproof.Client that package admin offers to its users.
// An empty subscription stands for the outbox.
type Operator struct {
	Stats        func(context.Context) (_ Stats, subscriptionLags map[string]int64, _ error)
	Lag          func(ctx context.Context, subscription string) (int64, error)
	FailingTasks func(time.Duration) []string

	FailingQueues func(urgent []string) []string

	DeadLetters func(ctx context.Context, subscription string, after *DeadLetter, limit int) ([]DeadLetter, error)
	Redrive     func(ctx context.Context, subscription, id string, body []byte, force bool) error
	Discard     func(ctx context.Context, subscription, id string) error

	Unsubscribe    func(ctx context.Context, subscription string) error
	RecordConflict func(ctx context.Context, id retrytype.ID, actor, detail string) (bool, error)
}

// Stats is admin.Stats, which documents the fields.
type Stats struct {
	OutboxEvents      int64
	OldestEventAt     time.Time
	OutboxDeadLetters int64
	InboxDeadLetters  int64
	Conflicts         int64
	ConsumerLag       int64
}

// DeadLetter is an event that could not be sent, or a message that could not be handled.
type DeadLetter struct {
	ID      string
	Message core.Message
	Reason  string
	At      time.Time
}
