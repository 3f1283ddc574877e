package regions

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store"
)

const (
	heartbeatInterval = 2 * time.Second
	checkInterval     = 5 * time.Second
	stepTimeout       = 15 * time.Second
)

// Config describes the Region (one of several deployments that share a database) to which this
// "retryproof-payments serve" process belongs.
type Config struct {
	Name     string
	Settings Settings
	Logger   *slog.Logger
}

// Node is one "retryproof-payments serve" process in a Region, one of several deployments that share a
// database.
//
// If a node finds that another Region has different settings or uses another database, it fails to
// start (see [Node.cannotStart] for an exception on restarts). A node that is already running only
// logs the difference, so that one misconfigured process cannot take down all Regions. The
// exception is a split brain; see [Node.Superseded].
type Node struct {
	config    Config
	directory region.Directory
	transport http.RoundTripper

	members       atomic.Pointer[[]region.Member]
	heartbeat     atomic.Pointer[heartbeat]
	promoted      atomic.Pointer[string] // a peer's lineage that supersedes this process's
	serving       atomic.Bool
	joined        atomic.Bool
	disagreements atomic.Int64
}

// heartbeat is this process's latest sign of life. value is the timestamp that it wrote to the
// database to show that its Region is running, and at is the local time when that write committed.
type heartbeat struct{ value, at time.Time }

// Admit returns an error unless the database at url lists the Region (deployment) c.Name, and the
// Regions that respond use the same database and settings (see [Node.cannotStart] for an exception
// on restarts). It writes nothing, so it can run at startup before the schema migrations.
func Admit(ctx context.Context, openStore open.Func, url string, c Config) error {
	return withDirectory(ctx, openStore, url, func(d region.Directory) error {
		n, err := NewNode(ctx, d.DB, c)
		if err != nil {
			return err
		}

		found, err := n.check(ctx)
		if err != nil {
			return err
		}
		return n.cannotStart(found)
	})
}

// RequireNone returns an error if a server has ever run on db with --region. It keeps a server
// without that flag from starting, because it would handle payments of merchants that are assigned
// to other deployments (Regions).
func RequireNone(ctx context.Context, db store.DB) error {
	members, err := region.Directory{DB: db}.Members(ctx)
	for _, m := range members {
		if !m.SeenAt.IsZero() {
			return cli.Misusef("this database is used by Regions such as %s: set --region; see retryproof-payments regions list", m.Name)
		}
	}
	return err
}

// NewNode returns the Node for this server process, or an error if the Region (deployment) c.Name
// is not registered in db.
func NewNode(ctx context.Context, db store.DB, c Config) (*Node, error) {
	n := &Node{
		config:    c,
		directory: region.Directory{DB: db},
		transport: NewTransport(),
	}

	members, err := n.reload(ctx)
	if err == nil && find(members, c.Name).Name == "" {
		err = cli.Misusef("--region %q is not a Region of installation %s: check that --store is the database "+
			"of the other Regions, then run retryproof-payments regions add", c.Name, db.ID())
	}
	return n, err
}

func (n *Node) reload(ctx context.Context) ([]region.Member, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	members, err := n.directory.Members(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the list of Regions from the database: %w", err)
	}
	n.members.Store(&members)
	return members, nil
}

// Address returns the URL of the named Region, or "" if it is not listed. The list of Regions is
// cached, and reloaded with every heartbeat.
func (n *Node) Address(name string) string { return find(*n.members.Load(), name).URL }

// Disagreements returns the number of configuration mismatches found by the latest periodic check:
// other Regions with a different database or settings.
func (n *Node) Disagreements() int64 { return n.disagreements.Load() }

// Superseded reports whether this server still uses a former database primary: another Region
// (deployment) was seen to use a primary that was promoted in its place. It keeps reporting true until
// this server reaches the new primary too, even if the other Region stops responding.
func (n *Node) Superseded() bool {
	promoted := n.promoted.Load()
	return promoted != nil && supersedes(*promoted, n.lineage())
}

func (n *Node) lineage() string { return core.Lineage(n.directory.DB) }

// ServeHTTP responds with the name, installation (database) ID, settings and latest heartbeat of
// this server's Region as JSON, for the other Regions (deployments) to compare with their own.
func (n *Node) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	d := description{
		Region:       n.config.Name,
		Installation: n.directory.DB.ID(),
		Settings:     n.config.Settings,
		Lineage:      n.lineage(),
	}

	// Report the heartbeat only if it is recent. Other Regions look for it in their database, and a
	// failover or a restore may have lost an older one.
	if h := n.heartbeat.Load(); h != nil && clock.System().Now().Sub(h.at) < 2*heartbeatInterval {
		d.Heartbeat = h.value
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(d) // fails only if the client has disconnected
}

// Join compares this server's database and settings with those of the other Regions (deployments),
// as [Admit] did earlier, and starts writing heartbeats. Call it once [Node.ServeHTTP] is
// reachable: if two Regions start together, at least one of them then sees the other.
func (n *Node) Join(ctx context.Context) error {
	n.serving.Store(true)

	// The error is ignored. If the database has failed since Admit, the periodic task repeats the check.
	found, _ := n.check(ctx)
	if err := n.cannotStart(found); err != nil {
		return err
	}

	n.report(found)
	n.joined.Store(true)
	_, _ = n.beat(ctx) // on failure, the task repeats it
	return nil
}

// Tasks returns this server's background tasks: writing heartbeats to the database, and comparing
// its configuration with that of the other Regions (deployments that share the database).
func (n *Node) Tasks() []extend.Task {
	return []extend.Task{
		{Name: "region:heartbeat", RunOnce: n.beat, Interval: heartbeatInterval, Timeout: stepTimeout},
		{Name: "region:check", RunOnce: n.recheck, Interval: checkInterval, Timeout: 2 * stepTimeout},
	}
}

// beat writes the current time to the database to show that this Region (deployment) is running,
// and reloads the list of all Regions.
func (n *Node) beat(ctx context.Context) (int, error) {
	if !n.joined.Load() {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	value, err := n.directory.Heartbeat(ctx, n.config.Name, clock.System().Now())
	if err == nil {
		n.heartbeat.Store(&heartbeat{value, clock.System().Now()})
	}

	_, reloadErr := n.reload(ctx)
	return 0, errors.Join(err, reloadErr)
}

// recheck is the periodic task that compares this server's configuration with that of the other
// Regions. It does nothing before [Node.Join] has succeeded.
func (n *Node) recheck(ctx context.Context) (int, error) {
	if !n.joined.Load() {
		return 0, nil
	}

	found, err := n.check(ctx)
	if err == nil {
		n.report(found)
	}
	return 0, err
}

// disagreement is a configuration mismatch: another Region (deployment) has a different database or
// settings.
type disagreement struct {
	error
	// foreign is true if the server at a Region's listed URL turned out to be a different Region,
	// part of a different installation, or on a former primary.
	foreign bool
}

// check compares this server's database and settings with those of every Region (deployment) that
// responds, and returns the mismatches. It also records whether one of them uses a newer database
// primary; see [Node.Superseded]. A Region that is down is skipped; it makes the same comparison when it
// starts.
func (n *Node) check(ctx context.Context) (found []disagreement, err error) {
	before := *n.members.Load()
	peers := make([]*description, len(before))

	var fetches sync.WaitGroup
	for i, m := range before {
		// This Region's own URL is checked too, but only once this server can respond.
		if m.Name == n.config.Name && !n.serving.Load() {
			continue
		}
		fetches.Go(func() {
			if peer, err := fetch(ctx, n.transport, m); err == nil {
				peers[i] = &peer
			} else {
				n.config.Logger.Debug("cannot fetch a Region's settings; skipping the configuration check against it", "region", m.Name, "error", err)
			}
		})
	}
	fetches.Wait()

	// Reload the list of Regions only now. If the peers share this database, the list then has every
	// heartbeat that they have just reported.
	after, err := n.reload(ctx)
	if err != nil {
		return found, err
	}

	// Clear an earlier sighting of a promoted primary once this server has reached it too.
	if !n.Superseded() {
		n.promoted.Store(nil)
	}
	for i, peer := range peers {
		m := find(after, before[i].Name)
		if peer == nil || m.URL != before[i].URL {
			continue
		}

		// A lineage identifies a database primary, and supersedes the one that it was promoted to
		// replace. A mismatch is foreign if the URL leads to the wrong server, or to one on a former
		// primary.
		if err := peer.is(m, n.directory.DB.ID()); err != nil {
			found = append(found, disagreement{error: err, foreign: true})
		} else if supersedes(peer.Lineage, n.lineage()) {
			n.promoted.Store(&peer.Lineage)
			err := fmt.Errorf("the database of Region %s has been promoted, so this Region takes no payments: "+
				"stop the former primary, and point --store at the new one", m.Name)
			found = append(found, disagreement{error: err})
		} else if err := peer.agrees(m, n.config.Settings); err != nil {
			found = append(found, disagreement{error: err, foreign: supersedes(n.lineage(), peer.Lineage)})
		}
	}
	return found, nil
}

// cannotStart returns an error if any of the configuration mismatches in found must keep this server
// from starting. All of them do, with one exception. If this server's Region has run before, it
// tolerates a Region whose registered URL leads to the wrong server, or to a server on a former database
// primary. One mistyped URL therefore cannot block restarts.
func (n *Node) cannotStart(found []disagreement) error {
	isNew := find(*n.members.Load(), n.config.Name).SeenAt.IsZero()
	for _, d := range found {
		if isNew || !d.foreign {
			return cli.Misusef("--region %s cannot start: %w", n.config.Name, d.error)
		}
	}
	return nil
}

// report stores the number of configuration mismatches for the metrics, and logs the mismatches if
// that number has changed.
func (n *Node) report(found []disagreement) {
	if n.disagreements.Swap(int64(len(found))) == int64(len(found)) {
		return // the gauge keeps showing them
	}
	for _, d := range found {
		n.config.Logger.Error("Regions disagree on their configuration; correct the mismatch", "error", d.error)
	}
}
