package memory

import "time"

// dedupKey identifies a message for deduplication. group is set only for queue.DedupPerGroup.
type dedupKey struct{ group, source, kind, id string }

// window holds the keys of the messages sent within the deduplication window. All keys have the
// same lifetime, so they expire in insertion order.
type window struct {
	until map[dedupKey]time.Time
	order []expiry
}

type expiry struct {
	key dedupKey
	at  time.Time
}

func (w *window) add(key dedupKey, until time.Time) {
	w.until[key] = until
	w.order = append(w.order, expiry{key, until})
}

// expire deletes the deduplication keys whose window has ended by now. w.order is oldest first.
func (w *window) expire(now time.Time) {
	for len(w.order) > 0 && !w.order[0].at.After(now) {
		// A key that was added again has a later expiry.
		if key := w.order[0].key; !w.until[key].After(now) {
			delete(w.until, key)
		}
		w.order[0], w.order = expiry{}, w.order[1:]
	}
}
