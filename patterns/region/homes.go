package region

import (
	"crypto/sha256"
	"encoding/binary"
)

// Homes assigns each caller (a user or account) the home Region that executes its requests. The
// assignment is deterministic, so all processes with the same Homes agree. With the zero value,
// every Region serves every caller.
//
// Two Regions with different Homes could both accept a new caller. If Config.Service names a Region,
// Homes must therefore stay the same as when that service first used it, or requests fail. To populate
// a new Region, move callers to it instead of changing Homes.
type Homes struct {
	// Regions lists the Regions across which callers (users or accounts) are distributed by a hash
	// of their IDs. Defaults to none.
	Regions []string
	// Table maps the IDs of individual users or accounts to fixed home Regions, overriding the
	// assignment by hash. Defaults to none.
	Table map[string]string
}

// Of returns the home Region of caller, a user or account: its entry in Table, or else the Region
// with the highest rendezvous hash. Adding a Region therefore moves no callers between existing
// Regions. The hash is the SHA-256 of the Region name, a zero byte and the caller.
func (h Homes) Of(caller string) string {
	if home := h.Table[caller]; home != "" {
		return home
	}

	var home string
	var best uint64
	for _, name := range h.Regions {
		sum := sha256.Sum256([]byte(name + "\x00" + caller))
		if score := binary.BigEndian.Uint64(sum[:]); home == "" || score > best ||
			score == best && name > home {
			home, best = name, score
		}
	}
	return home
}
