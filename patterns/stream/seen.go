package stream

import (
	"crypto/sha256"
	"encoding/binary"
	"time"
)

// digest is the hash of an event ID. Checkpoints store it, so the algorithm must never change.
type digest [16]byte

func digestOf(id string) digest {
	sum := sha256.Sum256([]byte(id))
	return digest(sum[:16])
}

// mark is the deduplication state of one event.
type mark struct {
	at          uint32 // seconds since 1970
	fingerprint uint32
}

// seen is the set of counted events that are still within the horizon.
type seen struct {
	marks map[digest]mark
	// added holds the entries since the last checkpoint, recordSize bytes each.
	added []byte
	// newest is the latest event time in added.
	newest uint32
	// swept is the watermark at the last expiry scan.
	swept time.Time
}

const recordSize = len(digest{}) + 4 + 4

func newSeen() seen { return seen{marks: map[digest]mark{}} }

func (s *seen) add(id digest, at time.Time, fingerprint uint32) {
	m := mark{secondsOf(at), fingerprint}
	s.marks[id] = m
	s.newest = max(s.newest, m.at)
	s.added = append(s.added, id[:]...)
	s.added = binary.BigEndian.AppendUint32(s.added, m.at)
	s.added = binary.BigEndian.AppendUint32(s.added, m.fingerprint)
}

// load adds checkpointed entries, skipping events older than late.
func (s *seen) load(records []byte, late uint32) {
	for ; len(records) >= recordSize; records = records[recordSize:] {
		at := len(digest{})
		m := mark{
			at:          binary.BigEndian.Uint32(records[at:]),
			fingerprint: binary.BigEndian.Uint32(records[at+4:]),
		}
		if m.at >= late {
			s.marks[digest(records)] = m
		}
	}
}

// expire removes IDs older than the horizon and reports whether it ran. It scans the whole map, so
// it runs at most once per eighth of the horizon.
func (s *seen) expire(watermark time.Time, horizon time.Duration) bool {
	if watermark.Sub(s.swept) < horizon/8 {
		return false
	}
	s.swept = watermark
	late := secondsOf(watermark.Add(-horizon))
	for id, m := range s.marks { // order: entries are independent
		if m.at < late {
			delete(s.marks, id)
		}
	}
	return true
}

func secondsOf(at time.Time) uint32 { return uint32(max(0, at.Unix())) }
