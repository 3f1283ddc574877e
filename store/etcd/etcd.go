// Package etcd stores idempotency key claims in etcd, so that each key has only one owner across
// regions. Use it as retryproof.Config.KeyStore together with StrongClaims.
//
// It provides the guarantees of [store.DB] for access by key, even when members crash or pause: a
// write is on disk at a majority before Update returns. Without a quorum, calls fail and no claim
// is granted.
//
// Range queries and counters are not supported, so it cannot be the main database. Rows expire
// through leases according to their table's [store.Expiry]. Because etcd limits a request to
// 1.5 MiB, a stored response above about 800 kB is rejected as NotDone.
//
// This package is experimental: a minor release may redesign or remove it.
package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/kv"
)

// Config configures the connection to a cluster.
type Config struct {
	// URL is etcd://USER:PASSWORD@HOST:PORT,HOST:PORT, or etcds:// for TLS. The first healthy member
	// is used, so list the nearest first. Defaults to etcd://127.0.0.1:2379.
	//
	// As in etcdctl, the parameters cacert, cert and key name PEM files: the certificate authority, and
	// the client's certificate and key. The last two are read again for each connection.
	URL string

	// Prefix is prepended to every key. Services that share a cluster need different prefixes.
	// Defaults to "retryproof:".
	Prefix string

	// Timeout limits each request to etcd. Defaults to 1 second, so requests may time out during an
	// etcd leader election, which takes 1 to 2 seconds.
	Timeout time.Duration
}

// DB is an etcd key store. It is safe for concurrent use.
type DB struct {
	store.DB
	cluster *cluster
}

type cluster struct {
	members []*member
	timeout time.Duration

	mu            sync.Mutex
	lease         clientv3.LeaseID // the latest etcd lease; rows with similar expiry times share it
	leaseExpiry   time.Time
	grantFailedAt time.Time
}

// member is one server of the etcd cluster and the connection to it.
type member struct {
	config clientv3.Config
	mu     sync.Mutex
	client *clientv3.Client
	// cooldownUntil is the time until which other members are preferred because this one failed, in
	// Unix microseconds.
	cooldownUntil atomic.Int64
}

// cooldown is how long other members are preferred after one has failed.
const cooldown = 5 * time.Second

// Open validates c and returns a store for the etcd cluster. It connects lazily, so it succeeds
// while the cluster is down.
func Open(c Config) (*DB, error) {
	u, err := url.Parse(cmp.Or(c.URL, "etcd://127.0.0.1:2379"))
	if err != nil || u.Scheme != "etcd" && u.Scheme != "etcds" || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return nil, errors.New("etcd: invalid URL; want etcd://USER:PASSWORD@HOST:PORT,HOST:PORT with special characters percent-encoded")
	}
	if c.Timeout < 0 {
		return nil, fmt.Errorf("etcd: Timeout %v must not be negative", c.Timeout)
	}
	db := &cluster{timeout: cmp.Or(c.Timeout, time.Second)}

	secure, err := tlsConfig(u)
	if err != nil {
		return nil, err
	}
	scheme := "http://"
	if secure != nil {
		scheme = "https://"
	}

	password, _ := u.User.Password()
	for host := range strings.SplitSeq(u.Host, ",") {
		db.members = append(db.members, &member{config: clientv3.Config{
			Endpoints:            []string{scheme + host},
			TLS:                  secure,
			Username:             u.User.Username(),
			Password:             password,
			DialTimeout:          db.timeout,
			DialKeepAliveTime:    5 * time.Second,
			DialKeepAliveTimeout: db.timeout,
			Logger:               zap.NewNop(),
			MaxUnaryRetries:      1,
		}})
	}
	rows := &kv.DB{Prefix: cmp.Or(c.Prefix, "retryproof:"), Get: db.get, Swap: db.swap}
	rows.Start(clock.System().Now())

	// Use GroupCommit only for its row cache, which halves the round trips of a claim. Each update has
	// its own transaction, because between Regions, waiting for another commit is too slow.
	cached := store.GroupCommit(rows, store.GroupConfig{
		Lanes:            1000,
		Max:              1,
		Instance:         &rows.Instance,
		WriteSpeculative: rows.WriteSpeculative,
	})
	return &DB{DB: cached, cluster: db}, nil
}

// Close closes the connections.
func (db *DB) Close() error {
	var errs []error
	for _, m := range db.cluster.members {
		m.mu.Lock()
		if m.client != nil {
			errs = append(errs, m.client.Close())
		}
		m.mu.Unlock()
	}
	return errors.Join(errs...)
}

// connect returns the member's client. The first call creates it and authenticates if necessary.
func (m *member) connect() (*clientv3.Client, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.client == nil {
		client, err := clientv3.New(m.config)
		if err != nil {
			return nil, err
		}
		m.client = client
	}
	return m.client, nil
}

// nearest returns the first member that is not in cooldown, or else the one that failed earliest.
func (c *cluster) nearest() *member {
	now, best := clock.System().Now().UnixMicro(), c.members[0]
	for _, m := range c.members {
		if m.cooldownUntil.Load() <= now {
			return m
		}
		if m.cooldownUntil.Load() < best.cooldownUntil.Load() {
			best = m
		}
	}
	return best
}

func (m *member) startCooldown() {
	m.cooldownUntil.Store(clock.System().Now().Add(cooldown).UnixMicro())
}

// call sends request once, to the nearest healthy member. If the error's outcome is Unknown, the
// request may still be applied. After a member fails, later calls prefer a different one.
func (c *cluster) call(ctx context.Context, request func(context.Context, *clientv3.Client) error) error {
	if ctx.Err() != nil {
		return store.Unavailable(context.Cause(ctx))
	}
	m := c.nearest()
	client, err := m.connect()
	if err != nil {
		m.startCooldown()
		return store.Unavailable(err)
	}
	limited, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), c.timeout)
	defer cancel()
	err = request(limited, client)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrRequestTooLarge):
		return store.TooLarge("etcd: request exceeds the server's size limit")
	case errors.Is(err, rpctypes.ErrLeaseNotFound): // Happens after a restore. Nothing was written.
		c.mu.Lock()
		defer c.mu.Unlock()
		// Discard the cached lease, so that the retry that ErrRaced causes gets a new one.
		c.leaseExpiry = time.Time{}
		return store.ErrRaced
	case errors.Is(err, rpctypes.ErrNoSpace):
		// etcd applies the write that exceeds its quota and still returns this error.
		return store.Unconfirmed(err)
	case ctx.Err() == nil: // The member failed, not the caller.
		m.startCooldown()
	}
	if errors.Is(err, rpctypes.ErrNoLeader) {
		return store.Unavailable(err)
	}
	return store.Unconfirmed(err)
}

// read sends request until it succeeds or ctx ends. It makes at most one attempt per member of the
// cluster, plus one. Each failure makes the next attempt prefer another member. The request must be
// safe to repeat.
func (c *cluster) read(ctx context.Context, request func(context.Context, *clientv3.Client) error) (err error) {
	for range len(c.members) + 1 {
		if err = c.call(ctx, request); err == nil || ctx.Err() != nil {
			break
		}
	}
	if err != nil {
		return store.Unavailable(err)
	}
	return nil
}

// leaseFor returns an etcd lease that lasts at least ttl, or no lease if ttl is 0. Leases are
// granted with 10% extra time, so that the rows written soon afterwards can share one.
func (c *cluster) leaseFor(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, error) {
	if ttl == 0 {
		return clientv3.NoLease, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := clock.System().Now()
	if now.Sub(c.grantFailedAt) < time.Second { // Callers queued behind a failed grant fail immediately.
		return 0, store.Unavailable(errors.New(
			"etcd: cannot set the row's TTL, because a request for an etcd lease failed less than a second ago"))
	}

	// Reuse the latest lease if it outlasts the row's TTL, but by no more than 20%.
	end, spare := now.Add(ttl), ttl/10
	if !c.leaseExpiry.IsZero() && !end.After(c.leaseExpiry) && c.leaseExpiry.Sub(end) <= 2*spare {
		return c.lease, nil
	}
	seconds := int64((ttl+spare)/time.Second) + 1 // rounded up

	// read retries on other members. That is safe for a grant, because an unused lease expires.
	err := c.read(ctx, func(ctx context.Context, client *clientv3.Client) error {
		granted, err := client.Grant(ctx, seconds)
		if err == nil {
			c.lease, c.leaseExpiry = granted.ID, end.Add(spare)
		}
		return err
	})
	if err != nil {
		c.grantFailedAt = clock.System().Now()
	}
	return c.lease, err
}
