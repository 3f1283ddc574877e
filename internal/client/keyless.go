package client

// This file gives a scope to a job that was started without one, and changes jobs by their IDs.

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

var errMisplacedOncePer = invalid("OncePer is only for starting a job, and cannot be combined with another scope")

// scopeOf returns the scope under which an item is started: its own, or that of the option OncePer.
// A job with neither gets a scope with a random key, and keyless is then true.
func (r *Runner) scopeOf(ctx context.Context, item StartItem) (_ retrytype.Scope, keyless bool, _ error) {
	hasScope := !r.records.Job || item.Scope != retrytype.Scope{}
	oncePer := item.Options.OncePer
	switch {
	case hasScope && oncePer != nil:
		return retrytype.Scope{}, false, errMisplacedOncePer
	case hasScope:
		return item.Scope, false, nil
	case oncePer != nil:
		return *oncePer, false, nil
	}

	c := r.client
	shardKey, err := c.txShardKey(ctx, "start a job")
	if err != nil {
		return retrytype.Scope{}, false, err
	}
	return retrytype.Scope{Endpoint: c.keylessEndpoint() + shardKey, Key: c.newJobKey(ctx)}, true, nil
}

// keylessEndpoint returns the prefix of Scope.Endpoint for a job that was started without a key. The
// shard key is appended to it. Work that is started with the job's scope thus stays in the job's
// Region and on its shard. The shard key is not put in Scope.Caller, because a caller would replace
// the callers and the tenant that the job inherits from the code that starts it.
func (c *Client) keylessEndpoint() string { return engine.KeylessEndpoint(c.config.Service) }

// hasKey reports whether the application has chosen the key of rec, so that a duplicate could follow.
func (c *Client) hasKey(rec *engine.Record) bool {
	keyless := rec.Job && rec.Scope.Parent == "" && strings.HasPrefix(rec.Scope.Endpoint, c.keylessEndpoint())
	return !keyless
}

// jobKeys holds the random part of the keys of one transaction's jobs.
type jobKeys struct {
	once   sync.Once
	prefix string
}

// newJobKey returns an unused key for a job that was started without one.
//
// Inside a client's transaction, the key is a random prefix and a counter, so a rerun of the
// transaction's function gets the same keys. A store.Portable transaction reruns its function for
// each row that it fetches, and would never finish if each run asked for rows with new keys.
func (c *Client) newJobKey(ctx context.Context) retrytype.Key {
	state, ok := ctx.Value(txStateKey{c.db.ID()}).(*txState)
	if !ok || state.ended.Load() {
		return retrytype.Key(entropy.Token(c.config.Rand))
	}

	keys := state.jobKeys
	keys.once.Do(func() { keys.prefix = entropy.Token(c.config.Rand) })
	return retrytype.Key(keys.prefix + "-" + strconv.FormatInt(state.keylessJobs.Add(1), 10))
}

// RescheduleJob implements retryproof.Job.Reschedule.
func (r *Runner) RescheduleJob(ctx context.Context, tx any, id retrytype.ID, options StartOptions) error {
	if _, err := r.client.txShardKey(ctx, "reschedule a job"); err != nil {
		return err
	}
	return r.reschedule(ctx, tx, id, options)
}

// CancelJob implements retryproof.Job.Cancel.
func (r *Runner) CancelJob(ctx context.Context, tx any, id retrytype.ID) error {
	if _, err := r.client.txShardKey(ctx, "cancel a job"); err != nil {
		return err
	}
	return r.cancel(ctx, tx, id)
}

// changeRecord calls change with each ID that ref can stand for, as [Runner.withRecord] does. If r
// is a job and ref is the ID of another operation's record, it returns a validation error instead
// of "not found", which callers tend to ignore.
func (r *Runner) changeRecord(
	ctx context.Context, records engine.Records, ref retrytype.ID, change func(retrytype.ID) error,
) error {
	err := r.withRecord(ref, change)
	if !r.records.Job || !errors.Is(err, engine.ErrNotFound) {
		return err
	}

	other, err := engine.ReadRecord(ctx, records.DB, ref)
	if err != nil {
		return err
	}
	if other == nil || other.API == engine.APIOnce || other.Name == r.name {
		return engine.ErrNotFound
	}
	return invalid("%s is not the ID of a job %q; use the job or operation that has started it", ref, r.label)
}
