package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// probeWait is how long a new connection waits for the checks of the URL's other hosts, which
// reveal whether one of them has been promoted to primary.
const probeWait = 2 * time.Second

// host is the address of one of the servers listed in the connection URL.
type host struct {
	name string
	port uint16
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

// split divides the connection attempts of config into those that go to h and those that go to
// other hosts.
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

// listHosts returns the distinct servers that config would try, in order.
func listHosts(config *pgx.ConnConfig) (list []host) {
	for _, a := range attempts(config) {
		if h := (host{a.Host, a.Port}); !slices.Contains(list, h) {
			list = append(list, h)
		}
	}
	return list
}

// pickPrimary configures a pool to connect only to the current primary, within a time limit.
//
// With several hosts, it tries the known primary first, so that every attempt can have the full
// timeout. With a timeout short enough to skip dead hosts, an overloaded primary would accept no
// connection, and the repeated attempts would keep it overloaded.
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

		// The known primary may have been replaced, and would still accept the connection. So first
		// give the other hosts a moment to reveal a promotion.
		others := listHosts(to)
		if at, ok := d.primary.Load().seenAt(); ok {
			others = slices.DeleteFunc(others, func(h host) bool { return h == at })
		}
		select {
		case <-d.probe(ctx, to, others):
		case <-time.After(probeWait):
		case <-ctx.Done():
		}

		// Move the primary's host, which the probes may have changed, to the front.
		if at, ok := d.primary.Load().seenAt(); ok {
			own, rest := at.split(to)
			setAttempts(to, append(own, rest...))
		}
		return nil
	}
}

// probe connects to each host in list, in the background, to find out whether it has been promoted to
// primary. It skips hosts that are already being probed, so that a dead or slow host has one attempt at
// a time. The returned channel is closed when the probes that this call started have ended.
func (d *database) probe(ctx context.Context, config *pgx.ConnConfig, list []host) <-chan struct{} {
	several := len(listHosts(config)) > 1

	var probes sync.WaitGroup
	for _, h := range list {
		if _, busy := d.probing.LoadOrStore(h, true); busy {
			continue
		}

		// only is a configuration that connects to h and to no other host.
		only := config.Copy()
		own, _ := h.split(only)
		setAttempts(only, own)
		probes.Go(func() {
			defer d.probing.Delete(h)
			found := d.identifyAddresses(context.WithoutCancel(ctx), only)

			// fixed reports whether h can be treated as the permanent address of one server. That
			// requires that the URL lists several hosts and that h leads to exactly one server. If the
			// URL has a single host name, that name may move between servers.
			fixed := several && len(found) == 1
			for _, s := range found {
				if fixed {
					d.detectRewind(h, s)
				}
				// accept makes a newly promoted server the store's primary, and fails for a
				// standby.
				if current, err := d.accept(s); err == nil && fixed {
					current.host.Store(&h)
				}
			}
		})
	}

	done := make(chan struct{})
	go func() {
		probes.Wait()
		close(done)
	}()
	return done
}

// errNext is returned from ValidateConnect to make pgx continue with the next address of a host
// name, so that every address is checked.
var errNext = errors.New("postgres: identified the server at this address; continuing with the host's next address")

// identifyAddresses connects to each address of config and returns the identities of the servers
// that respond. It modifies config.
func (d *database) identifyAddresses(ctx context.Context, config *pgx.ConnConfig) (found []server) {
	ctx, cancel := d.bound(ctx, d.config.Timeout)
	defer cancel()

	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, d.config.Timeout)
	config.RuntimeParams["application_name"] = "retryproof probe"
	config.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if s, err := identify(ctx, conn); err == nil && !slices.Contains(found, s) {
			found = append(found, s)
		}
		_ = conn.Close(ctx)
		return errNext
	}
	// This always fails, because the hook rejects every connection to make pgx try the next
	// address.
	_, _ = pgconn.ConnectConfig(ctx, &config.Config)
	return found
}
