// Package etcd keeps rows in etcd, for claims that have to hold in several Regions at once:
//
//	db, err := etcd.Open(etcd.Config{URL: "etcd://near:2379,far:2379"})
//	effects := effect.Strong(effect.In(db), guards)
//
// It promises what [store.DB] does of single rows, as store/storetest judges, whichever members are killed or
// frozen: a majority of them has a row on disk before Update returns. Without a majority it answers with
// errors, and nothing is claimed.
//
// It has no lists and no sums, and so is no place for a ledger. A row goes by itself when its table says that
// it has expired. etcd takes 1.5 MiB a request: an answer of more than 800 kB is refused, NotDone.
package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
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
)

// Config says where the cluster is.
type Config struct {
	// URL is etcd://USER:PASSWORD@HOST:PORT,HOST:PORT, or etcds:// for TLS. The first member that answers is
	// asked: name the nearest first. Defaults to etcd://127.0.0.1:2379.
	URL string
	// Prefix begins every key. Who shares a cluster needs another one. Defaults to "retryproof:".
	Prefix string
	// Timeout bounds each call. A new leader is elected in 1 to 2 s. Defaults to 1 s.
	Timeout time.Duration
	// TLS is used with etcds://. Defaults to the system's authorities.
	TLS *tls.Config
}

// DB is a cluster's rows. Safe for concurrent use.
type DB struct {
	store.DB
	cluster *cluster
}

type cluster struct {
	store.Instance
	members []*member
	prefix  string
	timeout time.Duration

	mu     sync.Mutex
	lease  clientv3.LeaseID // that rows are put with
	leased time.Time        // when it ends
	failed time.Time        // when there was no getting one
}

// member is one server of the cluster, with a connection of its own.
type member struct {
	config clientv3.Config
	mu     sync.Mutex
	client *clientv3.Client
	// rests is until when others are asked first, in microseconds since 1970.
	rests atomic.Int64
}

// rest is how long a member that did not answer is asked last.
const rest = 5 * time.Second

var _ store.DB = (*DB)(nil)

// Open reads the configuration. It does not connect: a cluster that is away may come back.
func Open(c Config) (*DB, error) {
	u, err := url.Parse(cmp.Or(c.URL, "etcd://127.0.0.1:2379"))
	if err != nil || u.Scheme != "etcd" && u.Scheme != "etcds" || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return nil, errors.New("etcd: the URL cannot be read: it is etcd://USER:PASSWORD@HOST:PORT,HOST:PORT, with special characters percent-encoded")
	}
	if c.Timeout < 0 {
		return nil, fmt.Errorf("etcd: Timeout %v must not be negative", c.Timeout)
	}
	db := &cluster{prefix: cmp.Or(c.Prefix, "retryproof:"), timeout: cmp.Or(c.Timeout, time.Second)}
	scheme := "http://"
	var secure *tls.Config
	if u.Scheme == "etcds" {
		scheme, secure = "https://", cmp.Or(c.TLS, &tls.Config{MinVersion: tls.VersionTLS12})
	}
	password, _ := u.User.Password()
	for host := range strings.SplitSeq(u.Host, ",") {
		db.members = append(db.members, &member{config: clientv3.Config{Endpoints: []string{scheme + host}, TLS: secure, Username: u.User.Username(), Password: password,
			DialTimeout: db.timeout, DialKeepAliveTime: 5 * time.Second, DialKeepAliveTimeout: db.timeout, Logger: zap.NewNop(), MaxUnaryRetries: 1}})
	}
	db.Start(clock.System().Now())
	// Of the group only the guesses are used: where a round takes long, nobody should wait for another's.
	return &DB{store.GroupCommit(db, store.GroupConfig{
		Lanes:            1000,
		Max:              1,
		Instance:         &db.Instance,
		WriteSpeculative: db.writeSpeculative,
	}), db}, nil
}

// Close ends the connections.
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

// connect gives the connection. The first call makes it; with a password that asks the member for a token.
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

// nearest is the first member that has answered lately; if none has, the one that was left longest ago.
func (c *cluster) nearest() *member {
	now, best := clock.System().Now().UnixMicro(), c.members[0]
	for _, m := range c.members {
		if m.rests.Load() <= now {
			return m
		}
		if m.rests.Load() < best.rests.Load() {
			best = m
		}
	}
	return best
}

// leave lets others be asked first for a while.
func (m *member) leave() { m.rests.Store(clock.System().Now().Add(rest).UnixMicro()) }

// call asks a member once. What it asks may still happen when the error is Unknown: whoever asks again finds
// out, from another member.
func (c *cluster) call(ctx context.Context, ask func(context.Context, *clientv3.Client) error) error {
	if ctx.Err() != nil {
		return store.Unavailable(context.Cause(ctx))
	}
	m := c.nearest()
	client, err := m.connect()
	if err != nil {
		m.leave()
		return store.Unavailable(err)
	}
	limited, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), c.timeout)
	defer cancel()
	err = ask(limited, client)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrRequestTooLarge):
		return store.TooLarge("a row is larger than etcd takes")
	case errors.Is(err, rpctypes.ErrLeaseNotFound): // nothing was written; a cluster that was restored has forgotten it
		c.mu.Lock()
		defer c.mu.Unlock()
		c.leased = time.Time{}
		return store.ErrRaced
	case errors.Is(err, rpctypes.ErrNoSpace):
		return store.Unavailable(err)
	case ctx.Err() == nil: // the caller is still there
		m.leave()
	}
	if errors.Is(err, rpctypes.ErrNoLeader) {
		return store.Unavailable(err)
	}
	return store.Unconfirmed(err)
}

// read asks member after member until one answers: reading twice harms nobody.
func (c *cluster) read(ctx context.Context, ask func(context.Context, *clientv3.Client) error) (err error) {
	for range len(c.members) + 1 {
		if err = c.call(ctx, ask); err == nil || ctx.Err() != nil {
			break
		}
	}
	if err != nil {
		return store.Unavailable(err)
	}
	return nil
}

// leaseFor gives a lease that lasts for a row's life at least. Rows share it, so that it costs a call now and
// then; they stay up to a tenth longer.
func (c *cluster) leaseFor(ctx context.Context, life time.Duration) (clientv3.LeaseID, error) {
	if life == 0 {
		return clientv3.NoLease, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := clock.System().Now()
	if now.Sub(c.failed) < time.Second { // those who waited for the same need not wait again
		return 0, store.Unavailable(errors.New("etcd gave no lease a moment ago"))
	}
	end := now.Add(life)
	if !c.leased.IsZero() && !end.After(c.leased) && c.leased.Sub(end) <= life/5 {
		return c.lease, nil
	}
	longer := life + life/10 + time.Second
	err := c.read(ctx, func(ctx context.Context, client *clientv3.Client) error { // a lease without rows harms nobody
		granted, err := client.Grant(ctx, int64(longer/time.Second))
		if err == nil {
			c.lease, c.leased = granted.ID, end.Add(longer-life-time.Second)
		}
		return err
	})
	if err != nil {
		c.failed = clock.System().Now()
	}
	return c.lease, err
}
