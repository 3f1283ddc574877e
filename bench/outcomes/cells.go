package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
)

// A cell is one library in one drill, and one row of the results.
type cell struct {
	drill   drill
	kind    providerKind
	name    string
	library library
}

func (c cell) title() string { return fmt.Sprintf("%s: %s: %s", c.drill.name, c.kind, c.name) }

// check returns an error if t breaks the promise of Operation.SearchLag.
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

// What the application declares about the provider. Each has a margin over the drill's true figure.
const (
	longLag  = 35 * time.Second
	shortLag = 10 * time.Second
	window   = 20 * time.Second
)

// A policy is an Operation.Repeat with its name.
type policy struct {
	name   string
	repeat retryproof.Repeat
}

var (
	never        = policy{"Never", retryproof.Never()}
	twice        = policy{"UpTo(2)", retryproof.UpTo(2)}
	withinDay    = policy{"Within", retryproof.Within(23 * time.Hour)}
	withinWindow = policy{"Within", retryproof.Within(window)}
)

var cells = slices.Concat(
	contest(crashes, deduplicates, 0, withinDay),
	contest(crashes, searchable, shortLag, never),
	contest(crashes, neither, 0, never, twice),
	contest(laggingSearch, searchable, longLag, never, twice),
	contest(lateRequests, searchable, longLag, never),
	contest(outageOfCalls, both, shortLag, withinWindow),
	contest(outageOfAll, both, shortLag, withinWindow),
	contest(lossyFailover, searchable, shortLag, never),
	contest(lossyFailover, neither, 0, never),
)

// contest puts every library through one drill. retryproof and the careful peers get the same lag,
// which is zero for a provider without a search.
func contest(d drill, kind providerKind, lag time.Duration, policies ...policy) []cell {
	var rows []cell
	add := func(name string, l library) { rows = append(rows, cell{d, kind, name, l}) }

	for _, p := range policies {
		add("retryproof, `"+p.name+"`", retryproofLibrary{p.repeat, lag})
	}
	add("River", riverLibrary{})
	add("DBOS", dbosLibrary{})

	// A key that never expires leaves nothing to be careful about.
	if kind == deduplicates {
		return rows
	}
	careful := care{lag: lag, neverRepeat: !kind.hasSearch()}
	add("River, careful", riverLibrary{careful})
	add("DBOS, careful", dbosLibrary{careful})
	return rows
}

// care is what an application adds to a peer, for a call that may have been made already. With the
// zero value it only passes a key and searches first, as the peers' documentation advises.
type care struct {
	lag         time.Duration // wait this long before searching
	neverRepeat bool          // fail, and leave the call to an operator
}
