package stream

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/store"
)

// deadLetter is an event that Program.Row could not process. It is stored and retried when the job
// next starts.
type deadLetter struct {
	job, digest string
	id          string
	at          time.Time
	data        []byte
	reason      string
	failedAt    time.Time
}

var deadLetters = store.NewTable("stream_dead_letters", func(p *deadLetter, c *store.Columns) {
	store.Text(c, "job", &p.job)
	store.Text(c, "digest", &p.digest)
	c.Key()
	c.Changes()
	store.Raw(c, "event_id", &p.id)
	c.Time("at", &p.at)
	c.Bytes("data", &p.data)
	store.Raw(c, "reason", &p.reason)
	c.Time("failed_at", &p.failedAt)
})

func (e *Event[E]) deadLetter(job string, reason error, now time.Time) *deadLetter {
	data, err := json.Marshal(e.Data)
	if err != nil {
		reason = errors.Join(reason, err)
	}

	id := digestOf(e.ID)
	return &deadLetter{
		job:      job,
		digest:   hex.EncodeToString(id[:]),
		id:       e.ID,
		at:       e.At,
		data:     data,
		reason:   clip.Error(reason),
		failedAt: now,
	}
}

// redriveBatch limits the dead-lettered events that are retried per checkpoint. Each changes up to
// three rows, and DynamoDB allows 100 per transaction.
const redriveBatch = 30

// redrive retries the job's dead-lettered events. Those for which Program.Row no longer fails are
// processed and removed from the dead letters. The others stay stored.
func (j *Job[R, E]) redrive(ctx context.Context, now time.Time) error {
	var events []Event[E]
	var rows []*deadLetter
	list := store.List{Prefix: []store.Value{store.S(j.config.Job)}}
	err := deadLetters.Each(ctx, j.db, list, func(p *deadLetter) bool {
		e := Event[E]{ID: p.id, At: p.at}
		if json.Unmarshal(p.data, &e.Data) != nil {
			return true
		}
		if _, err := j.program.Row(e.Data); err == nil || errors.Is(err, ErrIgnored) {
			events, rows = append(events, e), append(rows, p)
		}
		return true
	})

	// Each batch is counted and checkpointed. The checkpoint deletes the dead letters in j.redriven.
	for err == nil && len(rows) > 0 {
		n := min(len(rows), redriveBatch)
		j.redriven = rows[:n]
		err = j.count(ctx, now, events[:n], true)
		if err == nil {
			err = j.save(ctx, now)
		}
		events, rows = events[n:], rows[n:]
	}
	return err
}
