package stream

// This file distinguishes a duplicate from another event with the same ID.

import (
	"encoding/binary"
	"encoding/json"
	"hash/crc32"
)

// These values of the default fingerprint are not hashes.
const (
	// noFingerprint was stored by releases that had no default fingerprint. It matches every event.
	noFingerprint = iota
	// ignoredFingerprint is that of every event that the program ignores.
	ignoredFingerprint
	firstHash
)

// fingerprint returns the fingerprint of an event that touches t. The default is a hash of the result's
// key. It leaves out the event's time and other data, because a redelivery often changes those.
//
// Checkpoints store fingerprints, so a change of the algorithm causes needless recounts.
func (j *Job[R, E]) fingerprint(data *E, t *touched[R, E]) uint32 {
	switch {
	case j.program.Fingerprint != nil:
		return j.program.Fingerprint(*data)

	case t.unreadable != nil: // the event has no key, so only equal data proves a duplicate
		encoded, _ := json.Marshal(*data) // the dead letter reports the error
		return hashOf(encoded)

	case t.cell == nil:
		return ignoredFingerprint
	}

	if t.cell.fingerprint == 0 {
		t.cell.fingerprint = j.program.Tables.hashKey(t.cell.key)
	}
	return t.cell.fingerprint
}

// isSameEvent reports whether an event with a known ID is a duplicate, given the fingerprint that is
// stored for that ID and the event's own.
func (j *Job[R, E]) isSameEvent(stored, fingerprint uint32) bool {
	return stored == fingerprint || stored == noFingerprint && j.program.Fingerprint == nil
}

func (t *Tables[R]) hashKey(key R) uint32 {
	var encoded []byte
	for _, v := range t.key("", key) {
		encoded = binary.AppendVarint(encoded, v.Int)
		encoded = binary.AppendVarint(encoded, int64(len(v.Text)))
		encoded = append(encoded, v.Text...)
	}
	return hashOf(encoded)
}

func hashOf(data []byte) uint32 { return max(crc32.ChecksumIEEE(data), firstHash) }
