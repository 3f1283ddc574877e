package client

// This file gives each row one writer when Regions write to their own replicas of the database.
// Background work belongs to the Region in Config.Service. A key belongs to the home of its caller or,
// with strong claims, to the first Region that uses it.

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// fence is a database that stores the home Region of each caller; see package patterns/region.
type fence interface {
	Region() string
	HomesID() string
	Home(ctx context.Context, caller string) (string, error)
	Admit(tx *store.Tx, caller string) error
	HomeKey(caller string) store.Key
}

// initRegion rejects a configuration in which two Regions could write the same row.
func (c *Client) initRegion() error {
	_, c.region, _ = strings.Cut(c.config.Service, "@")
	if db, ok := core.As[interface{ CheckRegion(string) error }](c.db); ok {
		if err := db.CheckRegion(c.region); err != nil {
			return err
		}
	}
	if c.region == "" {
		return nil
	}

	c.fence, _ = core.As[fence](c.db)
	if c.fence != nil {
		homes := []*store.Schema{c.fence.HomeKey("").Table}
		return errors.Join(
			require(c.fence.Region() == c.region, "Config.Service and Fence.Here name different Regions"),
			store.RequireTables(c.db, "region.Tables()", homes),
		)
	}
	return require(c.config.Topology.StrongClaims, "a service with a Region requires region.NewFenced or Config.Topology.StrongClaims")
}

// checkStrongClaims rejects a key store that is known to let two attempts hold one key.
func checkStrongClaims(config Config) error {
	if !config.Topology.StrongClaims {
		return nil
	}

	keys, ok := core.As[interface{ Linearizable() bool }](config.KeyStore)
	return require(!ok || keys.Linearizable(), "Config.Topology.StrongClaims requires a linearizable KeyStore, such as etcd; "+
		"this one can lose a claim, or grant it in two Regions")
}

// checkFinished runs when a service first starts with a Region in its name. It returns an error if
// unfinished events, operations or dead letters are stored under the name without the Region, because
// no process would run them any more.
func (c *Client) checkFinished(ctx context.Context) error {
	name := core.WithoutRegion(c.config.Service)

	// This partial client only reads the backlog that is stored under the name without a Region.
	former := &Client{db: c.db, config: c.config}
	former.config.Service = name
	former.topics = map[string]*Topic{"": {client: former, local: former.localQueue("")}}

	s, _, err := former.stats(ctx)
	if err != nil {
		return err
	}
	finished := s.OutboxEvents+s.OutboxDeadLetters+s.InboxDeadLetters == 0 && s.ConsumerLag == 0
	unfinished := func(*engine.Record, scheduler.Cursor) bool {
		finished = false
		return false
	}
	if err := engine.EachUnresolved(ctx, engine.WithoutInputs(c.db), name, "", scheduler.Cursor{}, unfinished); err != nil {
		return err
	}
	if !finished {
		return manifest.Unsafe("service %q has unfinished events, operations or dead letters. Finish them before adding a Region", name)
	}
	return nil
}

// shared reports whether several Regions can use a scope.
func (c *Client) shared(scope retrytype.Scope) bool {
	return c.region != "" && !c.isInternal(scope)
}

// isInternal reports whether scope is made by the service itself, so that no client's retry can bring
// it to another Region. That is true of a Message.Scope, because only one Region handles a message. It
// is also true of an endpoint that begins with "service:" + Config.Service + "/", because only one
// Region has that name.
func (c *Client) isInternal(scope retrytype.Scope) bool {
	return c.ofMessage(scope) || strings.HasPrefix(scope.Endpoint, "service:"+c.config.Service+"/")
}

// admit makes tx conditional on this Region being the home of the scope's caller, which is the only
// Region that may write the caller's keys. It does nothing if callers have no home Regions, or if
// no other Region can use the scope.
func (c *Client) admit(tx *store.Tx, scope retrytype.Scope) error {
	if c.fence == nil || !c.shared(scope) {
		return nil
	}
	return c.fence.Admit(tx, scope.Caller)
}

// admitReads returns the rows that admit reads.
func (c *Client) admitReads(scope retrytype.Scope) []store.Key {
	if c.fence == nil || !c.shared(scope) {
		return nil
	}
	return []store.Key{c.fence.HomeKey(scope.Caller)}
}

// followCaller returns an error if the scope's caller has a home Region other than this one, or if
// that cannot be determined. In the first case, f.Service names the service that must continue the
// caller's operation.
func (c *Client) followCaller(ctx context.Context, scope retrytype.Scope) (f engine.Finding, _ error) {
	if c.fence == nil || !c.shared(scope) {
		return f, nil
	}

	home, err := c.fence.Home(ctx, scope.Caller)
	if err == nil && home != c.region {
		f.Service = core.WithoutRegion(c.config.Service) + "@" + home
		err = retrytype.Reject(retrytype.CodeOtherRegion, "the caller has moved to Region "+home, nil)
	}
	return f, err
}

// reserve assigns the request id to this Region in the key store that all Regions share, and
// returns an error if another Region was first. Unlike a lease, the assignment cannot be taken
// over, so it holds at any replication lag.
//
// It does nothing if each caller has a home Region (c.fence), or if no other Region can use the
// scope.
func (c *Client) reserve(ctx context.Context, id retrytype.ID, scope retrytype.Scope) error {
	if c.fence != nil || !c.shared(scope) {
		return nil
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	claim, err := engine.Claims{DB: c.config.KeyStore}.ClaimKey(ctx, engine.BeginParams{
		Scope: retrytype.Scope{Key: retrytype.Key(id)},
		Owner: c.region,
		Until: c.config.Clock.Now(),
		Keep:  c.config.Retention.Results,
	})
	switch {
	case err != nil:
		return &retrytype.Error{Code: retrytype.CodeUnavailable, Message: "the key store is unavailable", Err: err}
	case claim.Owner != c.region:
		return &retrytype.Error{
			Code:       retrytype.CodeInProgress,
			Message:    "this key belongs to Region " + claim.Owner + ", and no result has arrived from there",
			RetryAfter: time.Second,
		}
	}
	return nil
}

// madeCall reports whether this Region made the call that a provider received for the request id at
// the given time. The check for lost commits ignores the calls of other Regions. Their records may be
// missing or stale here because of replication lag, which does not prove a loss.
func (c *Client) madeCall(ctx context.Context, id retrytype.ID, scope retrytype.Scope, at time.Time) (bool, error) {
	if c.region == "" {
		return true, nil
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	record, err := engine.ReadRecord(ctx, c.db, id)
	if err != nil {
		return false, err
	}
	if record != nil {
		return record.Service == c.config.Service, nil
	}

	// A message has no home or claim that names its Region. Count its call as ours only if this
	// database is already known to have lost commits from that time.
	if c.ofMessage(scope) {
		return c.control.Scheduler.Restore.PredatesLoss(at), nil
	}

	if c.fence != nil {
		_, err = c.followCaller(ctx, scope)
	} else {
		err = c.reserve(ctx, id, scope)
	}
	if ofOtherRegion(err) {
		return false, nil
	}
	return err == nil, err
}

// ofOtherRegion reports whether followCaller or reserve has found that a key belongs to another Region.
func ofOtherRegion(err error) bool {
	code := retrytype.CodeOf(err)
	return code == retrytype.CodeOtherRegion || code == retrytype.CodeInProgress
}

// pruneOwnKeys prunes expired records in a database that several Regions write to, and returns
// their keys. It prunes a key of Once only if this Region is its caller's home or can reserve it.
func (c *Client) pruneOwnKeys(ctx context.Context, db store.DB, now time.Time) ([]store.Key, error) {
	return engine.PruneInRegion(ctx, db, c.config.Service, now, func(rec *engine.Record) bool {
		if _, err := c.followCaller(ctx, rec.Scope); err != nil {
			return false
		}
		return c.reserve(ctx, rec.ID, rec.Scope) == nil
	})
}

// reserve is like [Client.reserve], with one exception. It accepts a key that belongs to another
// Region if the key's record has replicated here, and is final, is SCHEDULED or is that of a job. That
// is safe because a duplicate request only reads such a record, and never takes it over.
func (r *Runner) reserve(ctx context.Context, request engine.Request) error {
	err := r.client.reserve(ctx, request.RecordID, request.Scope)
	if err == nil {
		return nil
	}

	ctx, cancel := r.client.bound(ctx)
	defer cancel()
	rec, _ := engine.ReadRecord(ctx, r.client.db, request.RecordID) // if this fails, err is returned
	if rec == nil {
		return err
	}
	if rec.State.Final() || rec.State == engine.Scheduled || r.records.Job {
		return nil
	}
	return err
}
