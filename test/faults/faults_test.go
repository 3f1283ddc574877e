//go:build integration && linux

package faults

// These are the values of -faults. A setup has those that apply to its servers.
//
//   - kill, terminate: SIGKILL three times, or SIGTERM, each followed by a restart.
//   - freeze: SIGSTOP, until the other replicas have finished the process's work.
//   - db-black-hole: open connections go silent for good, and new ones work.
//   - db-drop: nftables drops every packet of the open connections. It needs root and nft.
//   - db-partition: all connections go silent, and new ones work again after the outage.
//   - db-latency: responses are slow. These four also exist with the prefixes queue, provider and
//     cache.
//   - standby: the database's address points to a standby.
//   - failover, split-brain: the Patroni leader crashes, or is replaced while its PostgreSQL keeps
//     running.
//   - lossy-failover: the leader crashes with acknowledged orders that no standby has.
//   - restore: an older backup replaces the database.
//   - move: merchants move to another Region, while the command and both Regions are killed.
//   - region-loss: a Region is frozen, and resumes after another has taken over its merchants.
//   - etcd-leader, etcd-quorum: the leader is killed, or two of three members are frozen.
//   - queue-crash, db-crash: the server is killed and restarted.
//   - node-loss: one server of a three-node broker is killed, and stays down until every event is
//     applied.
//   - full-disk: the data directory is full during the outage.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// A fault returns as soon as recovery is possible. If part of it remains in effect, the service
// must recover without help, and repair is called only afterwards.
type fault func() (repair func())

// outage is the length of a temporary fault. It exceeds the default timeouts.
const outage = 15 * time.Second

func (d *deployment) victim() *process {
	running := d.running()
	return running[d.rand.IntN(len(running))]
}

func (d *deployment) addProcessFaults() {
	restart := func(signal syscall.Signal) {
		p := d.victim()
		p.stop(signal)
		p.start()
	}

	d.faults = map[string]fault{
		"kill": func() func() {
			for range 3 {
				d.awaitTraffic()
				restart(syscall.SIGKILL)
			}
			return nil
		},
		"terminate": func() func() {
			restart(syscall.SIGTERM)
			return nil
		},
	}
}

// addFreeze adds a fault that stops a replica, if possible while it holds row locks in db.
func (d *deployment) addFreeze(db *pgxpool.Pool) {
	const holdsLocks = `SELECT EXISTS (SELECT FROM pg_stat_activity
		WHERE datname = current_database() AND state = 'idle in transaction' AND backend_xid IS NOT NULL
		AND state_change < now() - interval '80 ms')`

	d.faults["freeze"] = func() func() {
		ctx, p := d.t.Context(), d.victim()
		for attempt := 0; ; attempt++ {
			p.freeze()
			pause(ctx, 100*time.Millisecond)

			var locked bool
			if db.QueryRow(ctx, holdsLocks).Scan(&locked) != nil || locked || attempt == 100 {
				d.t.Logf("froze %s; row locks held: %t", p.address, locked)
				return p.thaw
			}
			p.thaw()
			pause(ctx, time.Duration(attempt%10)*time.Millisecond)
		}
	}
}

// route puts a link in front of each host of url and adds network faults with the given prefix. It
// returns the URL for the replicas.
func (d *deployment) route(prefix, url string) (routed string, links []*link) {
	hosts := hostsOf(url)
	var proxies []string
	for _, host := range hosts {
		l := newLink(d.t, host)
		links, proxies = append(links, l), append(proxies, l.proxy.Listen)
	}

	silence := func(partitioned bool) {
		for _, l := range links {
			l.silence(partitioned)
		}
	}
	delay := func(latency time.Duration) {
		for _, l := range links {
			l.delay(latency)
		}
	}

	d.faults[prefix+"-black-hole"] = func() func() {
		silence(false)
		return nil
	}
	if canDropPackets() {
		d.faults[prefix+"-drop"] = func() func() { return dropPackets(d.t, links) }
	}
	d.faults[prefix+"-partition"] = func() func() {
		silence(true)
		pause(d.t.Context(), outage)
		silence(false)
		return nil
	}
	d.faults[prefix+"-latency"] = func() func() {
		delay(500 * time.Millisecond)
		pause(d.t.Context(), outage/3)
		delay(0)
		return nil
	}
	return strings.Replace(url, strings.Join(hosts, ","), strings.Join(proxies, ","), 1), links
}

// routePostgres is route for the shared PostgreSQL server, which also has a standby.
func (d *deployment) routePostgres(url string) string {
	standby := hostsOf(testservice.PostgresReplica(d.t))[0]
	routed, links := d.route("db", url)

	d.faults["standby"] = func() func() {
		defer links[0].divert(standby)()
		pause(d.t.Context(), 3*time.Second)
		return d.awaitNoErrors
	}
	return routed
}

// addCrash adds a fault that kills and restarts the server that scripts/services.sh exports as env.
func (d *deployment) addCrash(name, env string) {
	d.faults[name] = func() func() {
		ctx, cancel := context.WithTimeout(d.t.Context(), patience)
		defer cancel()

		if output, err := exec.CommandContext(ctx, os.Getenv(env+"_CRASH")).CombinedOutput(); err != nil {
			d.t.Fatalf("%s_CRASH: %v\n%s", env, err, output)
		}
		return nil
	}
}

// smallDisk mounts a file system, adds a fault that fills it, and returns its path.
func (d *deployment) smallDisk() string {
	const size = 128 << 20

	dir := d.t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", size)); err != nil {
		d.t.Fatalf("mount a tmpfs: %v; this setup requires root", err)
	}
	d.t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })

	d.faults["full-disk"] = func() func() {
		filler := filepath.Join(dir, "filler")
		if err := os.WriteFile(filler, make([]byte, size), 0o600); !errors.Is(err, syscall.ENOSPC) {
			d.t.Fatalf("fill the disk: got %v, want ENOSPC", err)
		}
		pause(d.t.Context(), outage)
		must(d.t, os.Remove(filler))
		return nil
	}
	return dir
}
