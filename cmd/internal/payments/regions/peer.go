package regions

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
)

// Path is the URL path at which a Region reports its name, installation ID and settings to the
// other Regions.
const Path = "/region"

// Settings holds, by name, the settings that must be the same in all Regions (deployments that
// share a database). The values are served without authentication, so they must not be secret.
type Settings map[string]string

// description is the JSON that a Region (one deployment of the service) serves at [Path], so that
// other Regions can check that it uses the same database and settings.
type description struct {
	Region       string                   `json:"region"`
	Installation retrytype.InstallationID `json:"installation"`
	Settings     Settings                 `json:"settings"`
	// Lineage begins with the cluster and the timeline of the Region's primary, as in "7301/2#16390".
	Lineage string `json:"lineage,omitempty"`
	// Heartbeat is a timestamp that the reporting Region wrote to its database moments ago. If
	// another Region finds an older one in its own database, the two are using separate copies.
	Heartbeat time.Time `json:"heartbeat,omitzero"`
}

// supersedes reports whether the database primary a was promoted in place of b: it has a later
// timeline of the same cluster. Both are lineages such as "7301/2#16390", which begin with
// "cluster/timeline". Timelines are compared as numbers, by length and then by digits.
func supersedes(a, b string) bool {
	clusterA, timelineA, _ := strings.Cut(a, "/")
	clusterB, timelineB, _ := strings.Cut(b, "/")
	timelineA, _, _ = strings.Cut(timelineA, "#")
	timelineB, _, _ = strings.Cut(timelineB, "#")
	return clusterA == clusterB && cmp.Or(len(timelineA)-len(timelineB), strings.Compare(timelineA, timelineB)) > 0
}

// fetchTimeout limits connecting to another Region and fetching its settings. It is short, because
// a Region that is down must not delay the start of another.
const fetchTimeout = 3 * time.Second

// NewTransport returns a transport for requests to other Regions (deployments). It uses keep-alive
// probes to detect and close connections that have stopped responding.
func NewTransport() http.RoundTripper {
	const probe = 5 * time.Second

	dialer := &net.Dialer{
		Timeout:         fetchTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: probe, Interval: time.Second, Count: 5},
	}
	return httppool.DropIdleOnTimeout(&http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         dialer.DialContext,
		TLSHandshakeTimeout: fetchTimeout,
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: probe, PingTimeout: probe},
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     3 * probe,
	})
}

// fetch requests the name, installation ID and settings of the server at Region m's URL.
func fetch(ctx context.Context, transport http.RoundTripper, m region.Member) (d description, err error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.URL+Path, nil)
	if err != nil {
		return d, err
	}
	request.Close = true // an idle connection would count against the peer's anonymous clients

	response, err := transport.RoundTrip(request)
	if err != nil {
		return d, err
	}
	defer func() { _ = response.Body.Close() }()

	err = json.NewDecoder(io.LimitReader(response.Body, 16<<10)).Decode(&d)
	if response.StatusCode != http.StatusOK || err != nil || d.Installation == "" {
		return d, fmt.Errorf("GET %s returned %s without a description of the Region (its name, installation ID and settings)", Path, response.Status)
	}
	return d, nil
}

// is checks that d, a server's report about itself, came from the expected server. It returns an
// error unless d has the name of Region m and the installation (database) ID id.
func (d description) is(m region.Member, id retrytype.InstallationID) error {
	switch {
	case d.Installation != id:
		return fmt.Errorf("the deployment in Region %s at %s uses a different database (ID %s) "+
			"from this process (ID %s); they would not share idempotency keys, "+
			"so a payment retried in the other Region would be charged twice: "+
			"give all Regions the same --store, or correct the URL with 'retryproof-payments regions add'",
			m.Name, m.URL, d.Installation, id)
	case d.Region != m.Name:
		return fmt.Errorf("the URL listed for Region %s (%s) leads to Region %s instead: correct it with retryproof-payments regions add",
			m.Name, m.URL, d.Region)
	}
	return nil
}

// agrees returns an error unless the other Region m, which reported d about itself, has the given
// settings and writes to the same database as this process. It checks the latter by looking for d's
// heartbeat timestamp in m, so m must have been read from the database after d was fetched.
func (d description) agrees(m region.Member, settings Settings) error {
	if m.SeenAt.Before(d.Heartbeat) {
		return fmt.Errorf("this database lacks the latest commits of Region %s, "+
			"so either it or that Region's database is a copy: "+
			"give all Regions the same --store", m.Name)
	}

	for _, name := range slices.Sorted(maps.Keys(settings)) {
		// A setting that the peer does not report was added in a later release.
		if theirs, ok := d.Settings[name]; ok && theirs != settings[name] {
			return fmt.Errorf("%s: %s here, but %s in %s: this setting must be the same in all Regions; "+
				"to change it, stop them all first (\"merchant homes\" is on unless --cross-region is local, "+
				"\"strong claims\" is on if --keys is etcd, "+
				"and \"live processor key\" is on if STRIPE_API_KEY is a live-mode key)",
				name, settings[name], theirs, m.Name)
		}
	}
	return nil
}
