package engine

import (
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
)

// Config configures an [Engine]. The root package validates it and supplies every field.
type Config struct {
	Deadline     time.Duration // length of a lease, counted from the request's arrival
	Margin       time.Duration // allowance for clock skew before an expired lease is taken over
	ResponseTTL  time.Duration // lifetime of a completed claim
	WriteTimeout time.Duration // bounds each store call, including its retries
	Rerun        Rerun

	Clock   clock.Clock
	Rand    rand.Source
	Logger  *slog.Logger
	Observe func(event string, id core.ID)
}

// storeRetries is how often a store call is retried after a conflict or an unacknowledged COMMIT.
const storeRetries = 4

// The events passed to Config.Observe. retryproof.Observation documents them.
const (
	ObservedFirst        = "first"
	ObservedReplay       = "replay"
	ObservedNotFinal     = "pending"
	ObservedBusy         = "in_progress"
	ObservedMismatch     = "mismatch"
	ObservedIncomparable = "secret_missing"
	ObservedVoid         = "void"
	ObservedVoided       = "voided"
	ObservedTakeover     = "takeover"
	ObservedAbandon      = "abandoned"
	ObservedFenced       = "fenced"
	ObservedLostCommit   = "lost_commit"
	ObservedUnknown      = "unknown"
	ObservedReleased     = "released"
	ObservedCommitted    = "committed"
	ObservedTooLate      = "too_late"
	ObservedConflict     = "conflict"

	ObservedRecoveryAttempt = "recovery_attempt"
	ObservedRecovered       = "recovered"
	ObservedStillUnknown    = "still_unknown"
	ObservedSuperseded      = "superseded"
	ObservedStuck           = "stuck"
	ObservedResolved        = "resolved"
)
