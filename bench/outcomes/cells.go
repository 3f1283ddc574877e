package main

import (
	"fmt"
	"slices"
	"time"
)

// A scenario is a drill against one provider: a table of the results, and a row of the summary.
type scenario struct {
	drill *drill
	offer offer
}

func (s scenario) String() string { return fmt.Sprintf("%s: %s", s.drill.name, s.offer) }

// A cell is one contender in one scenario, and one row of the results.
type cell struct {
	scenario
	name    string // one of contenders
	library library
}

func (c cell) title() string { return fmt.Sprintf("%s: %s", c.scenario, c.name) }

// check returns an error if retryproof, configured with a SearchLag, did not finish every call
// exactly once. The other libraries and settings make no such promise, and always pass.
func (c cell) check(t tally) error {
	l, ok := c.library.(retryproofLibrary)
	if !ok || l.lag == 0 {
		return nil
	}
	if t.doubled+t.lost+t.operator > 0 {
		return fmt.Errorf("%s: calls were doubled, lost or left to an operator", c.title())
	}
	return nil
}

const (
	shortLag = 5 * time.Second
	longLag  = 30 * time.Second

	// The application declares a lag that is this much longer than the true one.
	lagMargin = 5 * time.Second
)

var (
	keys         = offer{keyLifetime: 24 * time.Hour}
	briefKeys    = offer{keyLifetime: 30 * time.Second, hasSearch: true, searchLag: shortLag}
	promptSearch = offer{hasSearch: true}
	fastSearch   = offer{hasSearch: true, searchLag: shortLag}
	slowSearch   = offer{hasSearch: true, searchLag: longLag}
	neither      = offer{}
)

var cells = slices.Concat(
	contest(crashes, keys),
	contest(crashes, promptSearch),
	contest(crashes, fastSearch),
	contest(crashes, neither),
	contest(lostReplies, slowSearch),
	contest(lateRequests, promptSearch),
	contest(outageOfCalls, briefKeys),
	contest(lossyFailover, keys),
	contest(lossyFailover, fastSearch),
	contest(lossyFailover, slowSearch),
	contest(lossyFailover, neither),
)

// contenders are the columns of the summary.
var contenders = []string{"retryproof", "River", "River, careful", "DBOS", "DBOS, careful"}

// contest returns one row of the results for each library, under the faults d and against a provider
// with the features o. Where it can make a difference, it adds "careful" variants of River and DBOS.
// If the provider has a search, they wait as long as retryproof does for that search to catch up.
// Otherwise they never repeat a call.
func contest(d *drill, o offer) []cell {
	// trueLag is the longest time from sending a request until the provider's search shows its effect.
	// lag is what the application declares to the libraries, and is zero without a search.
	trueLag := d.lateBy + o.searchLag
	var lag time.Duration
	if o.hasSearch {
		lag = trueLag + lagMargin
	}

	s := scenario{d, o}
	rows := []cell{
		{s, "retryproof", retryproofLibrary{window: o.keyLifetime * 2 / 3, lag: lag}},
		{s, "River", riverLibrary{}},
		{s, "DBOS", dbosLibrary{}},
	}

	// Careful variants would add nothing if the provider remembers idempotency keys for longer than
	// trueLag, or if its search shows every call immediately.
	if o.keyLifetime > trueLag || (o.hasSearch && trueLag == 0) {
		return rows
	}
	careful := care{lag: lag, neverRepeat: !o.hasSearch}
	return append(rows,
		cell{s, "River, careful", riverLibrary{careful}},
		cell{s, "DBOS, careful", dbosLibrary{careful}},
	)
}

// care is what an application adds to River or DBOS, for a call that may have been made already. With
// the zero value, the application only passes an idempotency key and searches before each call. That
// makes its jobs as idempotent as it can, which both libraries require.
type care struct {
	lag         time.Duration // wait this long before searching
	neverRepeat bool          // fail, and leave the call to an operator
}
