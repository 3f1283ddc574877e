package region

import (
	"crypto/sha256"
	"encoding/binary"
)

// Homes says which Region is whose home. It is pure: all processes with equal Homes say the same. The zero
// value names none, and everybody is at home everywhere.
type Homes struct {
	// Regions are the names over which callers are spread. A list that changes moves callers, without the
	// care of a [Fence]: give a new Region its callers through Table, or move them. Defaults to none.
	Regions []string
	// Table names the homes of some callers. Defaults to none.
	Table map[string]string
}

// Of is the caller's home: what Table says, else the Region that scores highest for the caller (rendezvous
// hashing), so that one more Region takes callers from all others and moves nobody between them. The score
// is the SHA-256 of the Region's name, a zero byte and the caller.
func (h Homes) Of(caller string) string {
	if home := h.Table[caller]; home != "" {
		return home
	}
	var home string
	var best uint64
	for _, name := range h.Regions {
		sum := sha256.Sum256([]byte(name + "\x00" + caller))
		if score := binary.BigEndian.Uint64(sum[:]); home == "" || score > best || score == best && name > home {
			home, best = name, score
		}
	}
	return home
}
