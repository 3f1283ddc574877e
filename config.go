package retryproof

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Config configures a [Client]. Only Service is required.
type Config struct {
	// Service names the application, such as "orders": 1 to 64 letters, digits, '.', '_' or '-'.
	// Replicas use the same name, and services that share a database use different ones.
	// Idempotency keys are stored under this name, so it must never change; see [ErrUnsafeRelease].
	//
	// If Regions write to their own replicas of the database, append the Region, as in "orders@eu".
	// Keys are then shared, and each Region runs its own background work. See docs/library/scaling-out.md.
	Service string

	// Unrelated declares that a new name is not a rename. Leave it empty until [ErrUnsafeRelease] asks for
	// it. Each element is a name in the database that this program does not use: "service billing",
	// "operation refund", "subscription mail" or "schedule invoices". A program whose Service can never
	// change may use "service *". An operation must have no unfinished requests, unless another program runs it.
	Unrelated []string

	// Queue is the message broker that published events are sent to. [Client.Subscribe] also
	// receives from it, for which it must implement queue.Queue. If Queue is nil, events reach the
	// service's own subscriptions through the database.
	Queue Sender

	// Retention sets how long keys, results and message IDs are stored. The defaults are 30 days or more.
	Retention RetentionConfig

	// Timeout limits each transaction whose context has no deadline. It is also the default of
	// Operation.Timeout, which limits external calls. Defaults to 10 seconds.
	Timeout time.Duration

	// ShutdownTimeout limits how long [Client.Run] waits for work in progress after its context is
	// canceled. Background calls are then canceled too, which leaves their outcomes unknown. Set it
	// some seconds below the time after which the platform kills the process, so that Run can still
	// store what it knows. By default, each call may use its whole timeout.
	ShutdownTimeout time.Duration

	// ClockSkew is the largest expected difference between the clocks of two replicas of the
	// service. When an attempt's lease on a request expires, another attempt waits this much longer
	// before it takes the request over. Defaults to 1 second.
	ClockSkew time.Duration

	// BackgroundConnections is how many connections of the application's SQL pool subscribers, started
	// operations and tasks may hold together. It counts all clients that share the pool. Defaults to half of
	// the pool, or to 16 if that has no limit. Raise it in a program that serves no requests.
	BackgroundConnections int

	// KeyStore is an optional second database, such as Valkey, that caches the result of each
	// [Operation] and which attempt holds its idempotency key. If it is down or loses data, the
	// main database alone detects duplicates, unless StrongClaims is set. [Client.Run] does not
	// prune it, so use a store that expires rows itself.
	KeyStore store.DB

	// Topology describes a database with standbys, Regions or shards. A single database needs none of it.
	Topology TopologyConfig

	// IDPrefixes replaces the "op" with which request IDs begin, for services that show them to
	// customers. It maps a prefix to a [path.Match] pattern of endpoints, as in
	// {"ref": "POST /payments/*/refunds"}. It cannot be changed after the first release. Optional.
	IDPrefixes map[string]string

	// FingerprintSecrets are optional HMAC keys for the stored fingerprints (hashes) of requests.
	// Without a secret, fingerprints are plain hashes, from which anyone who can read the database
	// can recover a guessable field, such as a card number. Each secret must be random and have at
	// least 32 bytes.
	//
	// New records use the first secret, and a retry is compared under the secret that its record
	// used. To rotate, add the new secret last on every replica, and then move it to the front. To
	// introduce the first secret gradually, start with {"", secret}: the empty string stands for
	// plain hashes. A retry whose secret has been removed gets [retrytype.CodeUnavailable] and does not run.
	FingerprintSecrets []string

	// Outbox tunes how published events are sent from the outbox table to Config.Queue or, if that
	// is nil, to the service's own subscriptions.
	Outbox OutboxConfig

	// Propagator carries trace context from the publisher of an event to its subscribers. The
	// default copies the W3C headers "traceparent" and "tracestate".
	Propagator Propagator

	// Observer receives telemetry: an [Observation] for each step such as a replayed request or a
	// sent event. Optional.
	Observer Observer

	// Logger receives the client's log messages. Defaults to [slog.Default].
	Logger *slog.Logger

	// Clock provides the current time, sleeps and timeouts, and starts concurrent work.
	// Defaults to the system clock.
	Clock clock.Clock

	// Rand generates event IDs, lease tokens and jitter. It must be safe for concurrent use and
	// differ between processes. Defaults to crypto/rand.
	Rand rand.Source
}

// RetentionConfig sets how long finished work is stored. [Client.Run] deletes what has expired.
type RetentionConfig struct {
	// Results is how long results are stored for replay. It must exceed the longest time for
	// which clients retry, because [Once] treats an expired key as new and runs again. An
	// [Operation] never runs again, even after its result has expired. Defaults to 30 days.
	Results time.Duration

	// Operations is how long the input of a finished [Operation] (an external call) is
	// stored, along with its result if that is at most 8 KiB, unless Operation.KeepForever is set.
	// Then only a tombstone remains, which keeps a retry from running. It must be at least Results.
	// Defaults to 90 days, or to Results if that is longer.
	Operations time.Duration

	// Inbox is how long the IDs of handled messages are stored. A message that the queue
	// accepted longer ago may be a duplicate, so it is dead-lettered. Defaults to 30 days.
	Inbox time.Duration
}

// TopologyConfig describes a database that is more than one server. See docs/library/lost-commits.md
// for standbys, and docs/library/scaling-out.md for Regions and shards.
type TopologyConfig struct {
	// LosslessFailovers declares that the database only promotes standbys that have every commit, as
	// with synchronous replication. A failover then holds no work. Set it in every replica.
	//
	// It never covers a restore. To tell the two apart, [Client.Run] writes a heartbeat every two
	// seconds. A failover counts as lossless only if it takes less than a minute, and the first process
	// to notice it finds every heartbeat that it saw on the former primary.
	LosslessFailovers bool

	// Superseded, if set, reports that another database has taken the place of this one, as when the
	// application learns that a standby in another Region was promoted. Meanwhile operations wait as
	// they do for [Client.RequireCheck], without which it has no effect. It must not block.
	Superseded func() bool

	// StrongClaims makes Config.KeyStore, rather than the main database, decide which attempt holds the
	// idempotency key of an [Operation]. KeyStore must then be linearizable across Regions, as etcd
	// is, and [Runner.Do] fails while it is down. If Service names a Region and callers have no homes,
	// each key, including those of [Once] and [Runner.Start], stays with the first Region that uses it.
	StrongClaims bool

	// ShardKey declares the value by which a sharded database places the application's rows for a
	// request, usually its tenant: [ShardByCaller] or [ShardByCallerUpTo]. The library's rows get the
	// same value. Every event and message then needs a shard key too, and its ID and group belong to
	// that key. See docs/library/scaling-out.md.
	//
	// It is required on a sharded database. It cannot be added, changed or removed after the first
	// release, because a duplicate would not find its record; see [ErrUnsafeRelease].
	ShardKey ShardRule
}

const defaultRetention = 30 * 24 * time.Hour

func (c Config) withDefaults() Config {
	c.Retention.Results = cmp.Or(c.Retention.Results, defaultRetention)
	c.Retention.Operations = cmp.Or(c.Retention.Operations, max(c.Retention.Results, 3*defaultRetention))
	c.Retention.Inbox = cmp.Or(c.Retention.Inbox, defaultRetention)
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	c.ClockSkew = cmp.Or(c.ClockSkew, time.Second)
	c.Propagator = cmp.Or[Propagator](c.Propagator, w3cPropagator{})
	c.Logger = cmp.Or(c.Logger, slog.Default())
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or[rand.Source](c.Rand, entropy.System())
	return c
}

func (c Config) validate() error {
	service, region, regional := strings.Cut(c.Service, "@")
	return errors.Join(
		checkName("Config.Service", service),
		require(!regional || namePattern.MatchString(region), "the Region in Config.Service is not a valid name"),
		checkUnrelated(c.Unrelated),
		notNegative("Config.Retention.Inbox", c.Retention.Inbox),
		notNegative("Config.Timeout", c.Timeout),
		notNegative("Config.ShutdownTimeout", c.ShutdownTimeout),
		notNegative("Config.BackgroundConnections", c.BackgroundConnections),
		notNegative("Config.ClockSkew", c.ClockSkew),
		require(c.Retention.Results >= c.Timeout+c.ClockSkew, "Config.Retention.Results must be at least Timeout + ClockSkew"),
		require(c.Retention.Operations >= c.Retention.Results, "Config.Retention.Operations must be at least Retention.Results"),
		require(!c.Topology.StrongClaims || c.KeyStore != nil, "Config.Topology.StrongClaims requires Config.KeyStore"),
		require(!slices.ContainsFunc(c.FingerprintSecrets, isWeakSecret),
			"each of Config.FingerprintSecrets must have at least 32 bytes"),
		checkIDPrefixes(c.IDPrefixes),
		c.Outbox.validate(),
	)
}

func isWeakSecret(secret string) bool { return secret != "" && len(secret) < 32 }

// Observer receives telemetry. Observe is called concurrently and must not block. To also
// time and trace the work, implement [SpanObserver]. Package contrib/otel does both.
type Observer interface {
	Observe(Observation)
}

// Observation describes one step of a [Client]'s work, such as replaying a result or sending an
// event, for an [Observer]. Component, Name and Event have few distinct values and are suitable as
// metric labels.
type Observation struct {
	// Component is the part of the client that did the work: "once" ([Once]), "operation" (an
	// [Operation]), "outbox" (sending events) or "inbox" (handling messages). Packages that call
	// [Client.Observe] document their own components and events.
	Component string

	// Name is the name of the [Operation] or subscription that the observation is about, if any.
	Name string

	// Event names what happened, as a metric label. When Component is "once" (a call to [Once]) or
	// "operation" (an external call):
	//
	//	first           the request runs for the first time
	//	replay          a duplicate got the stored result
	//	in_progress     a duplicate found the request still running
	//	pending         a duplicate found that the request's outcome is unknown
	//	mismatch        the idempotency key was reused for a different request
	//	secret_missing  the key's record needs a secret that is not in Config.FingerprintSecrets
	//	void            the key was found to be voided
	//	lost_commit     the database did not acknowledge a commit
	//
	// For "operation" only:
	//
	//	committed         the attempt stored a final outcome
	//	unknown           the attempt ended with an unknown outcome
	//	released          the call had no effect, and the key was freed for reuse
	//	takeover          a retry took over from an earlier attempt, to repeat the call
	//	abandoned         a retry marked an interrupted attempt UNKNOWN without repeating the call
	//	fenced            the attempt's write was rejected because the record had changed
	//	voided            [Runner.Void] blocked an unused key
	//	too_late          the deadline passed before the call could start
	//	conflict          a conflict was recorded for an operator to review
	//	recovery_attempt  a background recovery attempt started
	//	recovered         recovery stored a final outcome
	//	rejected          the provider did not accept a started operation, which will be tried again
	//	held              the first operation is held after a possible loss of commits
	//	still_unknown     recovery found no outcome, and will try again
	//	superseded        another attempt took over or finished the operation before recovery could
	//	stuck             recovery has failed RecoveryConfig.AlertAfter times
	//	resolved          an operator recorded the outcome
	//
	// For "outbox": sent, failed, dead_lettered, and fenced (sent after another relay had taken the
	// event over). For "inbox": applied (handled), duplicate, failed, dead_lettered, and late (the
	// delivery expired before it was acknowledged).
	Event string

	// ID identifies the request, event or message that the observation is about.
	ID string
}

var namePattern = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

func checkName(field, name string) error {
	if namePattern.MatchString(name) {
		return nil
	}
	return invalid("%s is %q; use 1 to 64 ASCII letters, digits, '.', '_' or '-'", field, name)
}

func notNegative[T int | float64 | time.Duration](field string, value T) error {
	if value >= 0 {
		return nil
	}
	return invalid("%s is %v; it must not be negative", field, value)
}

func require(ok bool, message string) error {
	if ok {
		return nil
	}
	return invalid("%s", message)
}

func invalid(format string, args ...any) error {
	return retrytype.Reject(retrytype.CodeInvalid, "retryproof: "+fmt.Sprintf(format, args...), nil)
}
