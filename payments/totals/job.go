// Package totals sums each merchant's credits and debits by day and currency.
//
// A [Job] reads new postings from the ledger and adds each to its day's total once. The totals are
// derived data: the job recounts every day from the ledger after it has ended, and sooner after a
// replay or a database restore, and corrects any difference.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package totals

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// JobName is the name under which the totals are stored, whether a [Job] or an external program
// computes them.
const JobName = "totals"

const (
	dayLength = 24 * time.Hour
	// feedPage is the page size for reading the ledger's feed.
	feedPage = 500
)

// Config configures a [Job]. The zero value is valid.
type Config struct {
	// TimeZone returns the time zone of a merchant's daily totals. If the zone's name changes, the
	// totals of all days are recomputed, and marked with Total.Recounting meanwhile.
	// Defaults to UTC.
	TimeZone func(merchantID string) *time.Location
	// Interval is how often the job polls for new postings. Defaults to 1 second.
	Interval time.Duration
	// External indicates that another program, such as an Apache Flink job, writes the totals. The
	// Job compares them with the ledger, and serves its own sum where they differ or the day has ended.
	// The totals survive a change of this setting.
	External bool
	// PublishOnCheckpoint shows a total only once a checkpoint includes it, so that a crash never takes
	// it back. The totals are then up to 2 seconds old. It cannot be combined with External.
	PublishOnCheckpoint bool
	// SingleProcess indicates that no other process can open the database. After a crash, the job
	// then resumes without waiting for the previous process's lease to expire.
	SingleProcess bool
}

// Job maintains the daily totals. Every process has one; a lease lets one of them sum at a time.
type Job struct {
	config  Config
	db      store.DB
	clock   clock.Clock
	log     *slog.Logger
	metrics payments.Metrics

	stream      streamJob
	external    externalJob
	recountKey  string    // the key of the row in recounts
	zonesAt     time.Time // when this process last stored the time zones
	recountedAt time.Time // when this process last looked for days to recount
}

// streamJob holds the methods of stream.Job that a Job uses. If Job had a field of that generic type
// instead, the type would be compiled again in every package that can reach a Job.
type streamJob interface {
	RunOnce(context.Context) (int, error)
	Running() bool
	Fence(*store.Tx) error
	Save(context.Context) error
	Close(context.Context) error
	Recounts(ctx context.Context, limit int) ([]Total, error)
	Correct(context.Context, []Total) error
}

// New returns a Job and adds it to the system's background tasks. It performs no I/O.
func New(system *payments.System, config Config) (*Job, error) {
	if config.External && config.PublishOnCheckpoint {
		return nil, errors.New("totals: an external job decides when its totals appear; " +
			"give the Flink job --publish on-checkpoint instead")
	}

	deps := system.Deps()
	if config.TimeZone == nil {
		config.TimeZone = func(string) *time.Location { return time.UTC }
	}
	j := &Job{config: config, db: deps.DB, clock: deps.Clock, log: deps.Logger, metrics: deps.Metrics}
	j.recountKey = JobName
	if config.External {
		j.recountKey = externalKey
	}

	feed := ledger.NewFeed(deps.DB)
	var err error
	j.stream, err = stream.New(j.db, ledgerSource{feed}, Program(config.TimeZone), stream.Config{
		Job:                 JobName,
		SingleProcess:       config.SingleProcess,
		PublishOnCheckpoint: config.PublishOnCheckpoint,
		Clock:               j.clock,
		Rand:                deps.Rand,
		Observe:             j.observe,
	})
	if err != nil {
		return nil, err
	}

	// Postings may be deleted from the feed only if the job's last checkpoint is in the database.
	feed.SetFence(j.stream.Fence)
	return j, extend.AddTask(system.Client(), extend.Task{Name: JobName, RunOnce: j.paced, Drain: true, Interval: config.Interval})
}

// observe counts a posting that the stream job did not add to the totals. what is the reason, and
// id identifies the posting. Only a duplicate is harmless enough not to be logged.
func (j *Job) observe(what, id string) {
	j.metrics.Add("retryproof_totals_events_total", 1, "result", what)
	if what != stream.ObservedDuplicate {
		j.log.Warn("ledger posting was left out of the merchant's daily totals; "+
			"it will be added when that day's totals are checked against the ledger",
			"posting", id, "reason", what)
	}
}

// RunOnce adds one batch of new ledger postings to the totals and returns their number. It also
// recounts the days that are due. With Config.External, another program adds the postings instead.
func (j *Job) RunOnce(ctx context.Context) (int, error) {
	run := j.stream.RunOnce
	if j.config.External {
		run = j.followExternal
	}
	n, err := run(ctx)
	if err == nil {
		err = j.recountDue(ctx)
	}
	return n, err
}

// paced is like RunOnce, but returns 0 for fewer than ten postings, so that the background task
// sleeps. Otherwise steady traffic would make it poll without pause and read one posting per query.
func (j *Job) paced(ctx context.Context) (int, error) {
	const smallBatch = 10

	n, err := j.RunOnce(ctx)
	if n < smallBatch {
		return 0, err
	}
	return n, err
}

// Close saves the totals and releases the lease. Call it after the background tasks have stopped.
func (j *Job) Close(ctx context.Context) error { return j.stream.Close(ctx) }

// Status describes the progress of a [Job]. Each field is zero until the event first happens.
type Status struct {
	// CheckpointAt is when the totals were last saved, and NewestPostingAt is the time of the newest
	// posting in them.
	CheckpointAt    time.Time `json:"checkpoint_at,omitzero"`
	NewestPostingAt time.Time `json:"newest_posting_at,omitzero"`
	LastRecount     *Recount  `json:"last_recount,omitempty"`
}

// Status returns the job's progress, whichever process runs it.
func (j *Job) Status(ctx context.Context) (Status, error) {
	saved, err := stream.Last(ctx, j.db, JobName)
	if err != nil {
		return Status{}, err
	}
	last, err := recounts.Find(ctx, j.db, store.S(j.recountKey))
	if last != nil && last.Day == "" { // the row exists, but no day has been recounted yet
		last = nil
	}
	return Status{CheckpointAt: saved.SavedAt, NewestPostingAt: saved.Watermark, LastRecount: last}, err
}
