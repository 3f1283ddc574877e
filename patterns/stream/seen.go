package stream

import (
	"crypto/sha256"
	"encoding/binary"
	"time"
)

// digest stands for the id of an event. It is the same in every process and version, since checkpoints hold it.
type digest [16]byte

func digestOf(id string) digest {
	sum := sha256.Sum256([]byte(id))
	return digest(sum[:16])
}

// mark is what is remembered of an event.
type mark struct {
	at          uint32 // seconds since 1970
	fingerprint uint32
}

// seen are the events that were counted and could come again without being late.
type seen struct {
	marks map[digest]mark
	// added are those that no checkpoint has, as recordSize bytes each.
	added []byte
	// newest is the latest time among them.
	newest uint32
	// swept is how far the watermark was when the map was last cleaned.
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

// load takes what a checkpoint holds, but for events before a time.
func (s *seen) load(records []byte, late uint32) {
	for ; len(records) >= recordSize; records = records[recordSize:] {
		at := len(digest{})
		if m := (mark{binary.BigEndian.Uint32(records[at:]), binary.BigEndian.Uint32(records[at+4:])}); m.at >= late {
			s.marks[digest(records)] = m
		}
	}
}

// expire drops the ids of events that would be late now. It looks at all of them, so it runs an eighth of the
// horizon after the last time: until then they only take room. It reports whether it did.
func (s *seen) expire(watermark time.Time, horizon time.Duration) bool {
	if watermark.Sub(s.swept) < horizon/8 {
		return false
	}
	s.swept = watermark
	late := secondsOf(watermark.Add(-horizon))
	for id, m := range s.marks { // order: each goes or stays for itself
		if m.at < late {
			delete(s.marks, id)
		}
	}
	return true
}

func secondsOf(at time.Time) uint32 { return uint32(max(0, at.Unix())) }
