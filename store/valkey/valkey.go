// Package valkey keeps rows in a Valkey or a Redis, for what may be forgotten: the places of package
// window, and the keys in front of the guards of effect.Split:
//
//	db, err := valkey.Open(valkey.Config{URL: "valkey://127.0.0.1:6379"})
//	orders := window.Window{DB: db}
//	effects := effect.Split(effect.In(db), guards)
//
// It promises what [store.DB] does of single rows, as store/storetest judges, as long as the server
// keeps them. It does not promise that: a server may be emptied, be full, or be replaced by a replica that
// has not heard of the last writes. So nothing may rest on a row here that a database does not decide.
//
// It has no lists and no sums, and so is no place for a ledger. A row goes by itself when its table says
// that it has expired.
package valkey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// Config says where the server is.
type Config struct {
	// URL is valkey://USER:PASSWORD@HOST:PORT/DB, or valkeys:// for TLS; redis://, rediss:// and
	// unix:// are the same. Defaults to valkey://127.0.0.1:6379.
	URL string
	// Prefix begins every key. Who shares a server needs another one. Defaults to "retryproof:".
	Prefix string
	// Timeout bounds each call, and each connection's beginning: for so long a request waits for a
	// server that hangs. Defaults to 100 ms.
	Timeout time.Duration
	// OnError is told the error of each call that the server did not answer, or refused. It must not block.
	// Defaults to nothing.
	OnError func(error)
}

// DB is a server's rows. Safe for concurrent use.
type DB struct {
	store.Instance
	client  *redis.Client
	prefix  string
	observe func(error)
	breaker breaker
}

var _ store.DB = (*DB)(nil)

// Open reads the configuration. It does not connect: a server that is away may come back.
func Open(c Config) (*DB, error) {
	// The client calls both servers by the older name.
	url := regexp.MustCompile(`^valkey(s?)://`).ReplaceAllString(cmp.Or(c.URL, "valkey://127.0.0.1:6379"), "redis$1://")
	o, err := redis.ParseURL(url)
	if err != nil {
		return nil, errors.New("valkey: the URL cannot be read: it is valkey://USER:PASSWORD@HOST:PORT/DB, with special characters percent-encoded")
	}
	if c.Timeout < 0 {
		return nil, fmt.Errorf("valkey: Timeout %v must not be negative", c.Timeout)
	}
	timeout := cmp.Or(c.Timeout, 100*time.Millisecond)
	o.DialTimeout, o.ReadTimeout, o.WriteTimeout, o.PoolTimeout = timeout, timeout, timeout, timeout
	o.ContextTimeoutEnabled = true
	o.MaxRetries, o.DialerRetries = -1, 1 // whoever asks goes on without an answer
	o.DisableIdentity = true
	o.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	db := &DB{client: redis.NewClient(o), prefix: cmp.Or(c.Prefix, "retryproof:"), observe: c.OnError}
	if db.observe == nil {
		db.observe = func(error) {}
	}
	db.Start(clock.System().Now())
	return db, nil
}

// Close ends the connections.
func (db *DB) Close() error { return db.client.Close() }

// call asks the server, unless it is left alone. What it refuses it has not done.
func (db *DB) call(ask func() error) error {
	err := db.breaker.begin()
	known := err != nil
	if !known {
		err = ask()
		known = db.breaker.end(err)
	}
	if err == nil {
		return nil
	}
	db.observe(err)
	if known {
		return store.Unavailable(err)
	}
	return store.Unconfirmed(err)
}

// CheckMemory is an error unless the server keeps every row until it expires: with another
// maxmemory-policy than noeviction it forgets some when its memory is full, and tells nobody.
func (db *DB) CheckMemory(ctx context.Context) error {
	info, err := db.client.Info(ctx, "memory").Result() // managed servers have no CONFIG
	if err != nil {
		return fmt.Errorf("valkey: the server does not tell its maxmemory-policy: %w", err)
	}
	_, rest, _ := strings.Cut(info, "maxmemory_policy:")
	policy, _, _ := strings.Cut(rest, "\r\n")
	if policy != "noeviction" {
		return fmt.Errorf("valkey: the server's maxmemory-policy is %q, so it forgets what it was told when its memory is full: set it to noeviction", policy)
	}
	return nil
}
