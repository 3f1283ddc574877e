package scheduler

// This file holds the stored form of a shared limit: one row of settings, which lists who holds its places.

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/retryproof/retryproof/store"
)

// A Limit bounds the calls in progress in all processes together. A queue starts a call only while fewer than
// its Max places of that Name are held, by any queue. The zero value is no limit.
type Limit struct {
	Name string `json:"name"`
	Max  int    `json:"max"`
}

// Concurrency returns a Queue.Concurrency with which a single tenant can use every place of the limit.
func (l Limit) Concurrency() int { return l.Max + maxReserved }

// limitKind is the kind of the row of settings that belongs to a limit.
const limitKind = "limit"

// A holder is one queue of one process that holds places.
type holder struct {
	ID     string    `json:"id"`
	Queue  string    `json:"queue"`
	Places int       `json:"places"`
	Until  time.Time `json:"until"` // when the places are free again, unless it renews them

	// Timeout is how long one of its attempts may take.
	Timeout time.Duration `json:"timeout_ns"`

	// AwaitsMax is set in an entry without places, which stands for a waiting queue; see waiting.go.
	AwaitsMax int `json:"awaits_max,omitzero"`
}

type holders []holder

// holdersOf returns the holders in a limit's row that may still be making calls.
//
// No place can be renewed while the database is down. So after a failure, expired ones are left to their
// holders for a while, as leases are; see outage.go.
func (s *Scheduler) holdersOf(row *settings, now time.Time) holders {
	var all holders
	if row.holders != "" {
		if err := json.Unmarshal([]byte(row.holders), &all); err != nil {
			s.damageLog.Limit(s.Logger, now).Warn("the stored list of a shared limit's holders is damaged; "+
				"the limit can be exceeded until they renew their places", "limit", row.name, "error", err)
		}
	}

	inGrace := now.Sub(time.UnixMicro(s.failedAt.Load())) < ownerGrace
	return slices.DeleteFunc(all, func(h holder) bool {
		if inGrace {
			return now.After(h.Until.Add(s.Skew + h.Timeout))
		}
		return now.After(h.Until.Add(s.Skew))
	})
}

// places returns how many places are held in all.
func (hs holders) places() (n int) {
	for _, h := range hs {
		n += h.Places
	}
	return n
}

// of returns how many places one holder has.
func (hs holders) of(id string) int {
	if i := slices.IndexFunc(hs, func(h holder) bool { return h.ID == id }); i >= 0 {
		return hs[i].Places
	}
	return 0
}

// with returns the list with h in place of its earlier entry. A holder without places is left out.
func (hs holders) with(h holder) holders {
	hs = slices.DeleteFunc(hs, func(other holder) bool { return other.ID == h.ID })
	if h.Places > 0 {
		hs = append(hs, h)
	}
	return hs
}

// put stores the list in a limit's row.
func (hs holders) put(tx *store.Tx, row *settings) {
	text, _ := json.Marshal(hs) // its types cannot fail
	row.holders = string(text)
	queues.Put(tx, row)
}

// PlacesInUse returns how many places of the named limit are held. It needs only the database.
func (s *Scheduler) PlacesInUse(ctx context.Context, name string) (int, error) {
	id := queueID{limitKind, name}
	rows, err := s.DB.Read(ctx, s.settingsKey(id))
	if err != nil {
		return 0, err
	}
	return s.holdersOf(s.decode(id, rows[0]), s.Clock.Now()).places(), nil
}
