package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// probeWait is how long a new connection waits for the other hosts to reveal a promotion.
const probeWait = 2 * time.Second

// host is one server of the URL.
type host struct {
	name string
	port uint16
}

// hosts tracks which of the URL's servers is the primary.
//
// Connecting to the likely primary first is what lets every attempt have the full timeout. With a
// timeout short enough to skip dead hosts, an overloaded primary would accept no connection, and
// the repeated attempts would keep it overloaded.
type hosts struct {
	likely  atomic.Pointer[host] // only a hint, because every connection is validated
	probing sync.Map             // the hosts with a probe in flight
}

// attempts returns the connection attempts of config in order. A host can have two, with and
// without TLS.
func attempts(config *pgx.ConnConfig) []*pgconn.FallbackConfig {
	first := &pgconn.FallbackConfig{Host: config.Host, Port: config.Port, TLSConfig: config.TLSConfig}
	return append([]*pgconn.FallbackConfig{first}, config.Fallbacks...)
}

func setAttempts(config *pgx.ConnConfig, list []*pgconn.FallbackConfig) {
	config.Host, config.Port, config.TLSConfig = list[0].Host, list[0].Port, list[0].TLSConfig
	config.Fallbacks = list[1:]
}

// split separates the attempts at h from the others.
func (h host) split(config *pgx.ConnConfig) (own, others []*pgconn.FallbackConfig) {
	for _, a := range attempts(config) {
		if h == (host{a.Host, a.Port}) {
			own = append(own, a)
		} else {
			others = append(others, a)
		}
	}
	return own, others
}

func listHosts(config *pgx.ConnConfig) (list []host) {
	for _, a := range attempts(config) {
		if h := (host{a.Host, a.Port}); !slices.Contains(list, h) {
			list = append(list, h)
		}
	}
	return list
}

// pickPrimary makes a pool connect only to the current primary, within a time limit.
func (d *database) pickPrimary(c *pgxpool.Config) {
	c.ConnConfig.ValidateConnect = d.requirePrimary
	c.ConnConfig.ConnectTimeout = cmp.Or(c.ConnConfig.ConnectTimeout, d.config.Timeout)
	if len(listHosts(c.ConnConfig)) == 1 {
		return
	}

	previous := c.BeforeConnect
	c.BeforeConnect = func(ctx context.Context, to *pgx.ConnConfig) error {
		if previous != nil {
			if err := previous(ctx, to); err != nil {
				return err
			}
		}

		// The likely primary may have been replaced, and would still accept the connection.
		others := listHosts(to)
		if likely := d.hosts.likely.Load(); likely != nil {
			others = slices.DeleteFunc(others, func(h host) bool { return h == *likely })
		}
		select {
		case <-d.probe(ctx, to, others):
		case <-time.After(probeWait):
		case <-ctx.Done():
		}

		if likely := d.hosts.likely.Load(); likely != nil {
			own, rest := likely.split(to)
			setAttempts(to, append(own, rest...))
		}
		return nil
	}
}

// probe connects to each host in the background to find out whether it has been promoted. It skips
// those that are already being probed, so that a dead or slow host has one attempt at a time. The
// channel is closed when the probes that this call started have ended.
func (d *database) probe(ctx context.Context, config *pgx.ConnConfig, list []host) <-chan struct{} {
	var probes sync.WaitGroup
	for _, h := range list {
		if _, busy := d.hosts.probing.LoadOrStore(h, true); busy {
			continue
		}

		only := config.Copy()
		own, _ := h.split(only)
		setAttempts(only, own)
		probes.Go(func() {
			defer d.hosts.probing.Delete(h)
			d.probeHost(context.WithoutCancel(ctx), h, only)
		})
	}

	done := make(chan struct{})
	go func() {
		probes.Wait()
		close(done)
	}()
	return done
}

// errNext makes pgx continue with the next address of a host name.
var errNext = errors.New("postgres: probing next address")

// probeHost modifies config, which must list only h.
func (d *database) probeHost(ctx context.Context, h host, config *pgx.ConnConfig) {
	ctx, cancel := d.bound(ctx, d.config.Timeout)
	defer cancel()

	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, d.config.Timeout)
	config.RuntimeParams["application_name"] = "retryproof probe"
	config.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if d.requirePrimary(ctx, conn) == nil {
			d.hosts.likely.Store(&h)
		}
		_ = conn.Close(ctx)
		return errNext
	}
	_, _ = pgconn.ConnectConfig(ctx, &config.Config)
}
