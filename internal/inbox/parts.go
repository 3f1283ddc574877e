package inbox

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// partBytes is how much of a dead letter's headers and body one row holds. Larger messages are
// split, because they may exceed DynamoDB's item size limit, and a message that cannot be
// dead-lettered would block its ordering group forever.
const partBytes = 256 << 10

// bodyPart is a chunk of a dead letter's body that did not fit in its main row. n counts from 1.
type bodyPart struct {
	digest string
	n      int
	data   []byte
}

var bodyParts = store.NewTable("inbox_dead_letter_parts", func(p *bodyPart, c *store.Columns) {
	store.Text(c, "digest", &p.digest)
	store.Int(c, "n", &p.n)
	c.Key()
	c.Bytes("data", &p.data)
})

func (p *deadLetterRow) partKey(n int) []store.Value {
	return []store.Value{store.S(p.digest), store.N(n)}
}

// put writes the dead letter's row, and splits the rest of a body that is too large for it into
// [bodyPart] rows.
func (p *deadLetterRow) put(tx *store.Tx) {
	if room := max(0, partBytes-len(core.EncodeHeaders(p.Headers))); len(p.Body) > room {
		for data := range slices.Chunk(p.Body[room:], partBytes) {
			p.parts++
			bodyParts.Insert(tx, &bodyPart{digest: p.digest, n: p.parts, data: data})
		}
		p.Body = p.Body[:room]
	}
	deadLetters.Put(tx, p)
}

func (p *deadLetterRow) delete(tx *store.Tx) {
	for n := 1; n <= p.parts; n++ {
		bodyParts.Drop(tx, p.partKey(n)...)
	}
	deadLetters.Delete(tx, store.S(p.service), store.S(p.subscription), store.S(p.digest))
}

// get returns the dead letter with its whole body, or nil if it has been discarded meanwhile.
func (p *deadLetterRow) get(tx *store.Tx) *DeadLetter {
	letter := p.DeadLetter
	letter.Body = slices.Clip(letter.Body)

	for n := 1; n <= p.parts; n++ {
		part := bodyParts.Get(tx, p.partKey(n)...)
		if part == nil {
			return nil
		}
		letter.Body = append(letter.Body, part.data...)
	}
	return &letter
}

// read returns the dead letter with its whole body, or nil if it has been discarded meanwhile.
// Unlike get, it needs no open transaction.
func (p *deadLetterRow) read(ctx context.Context, db store.DB) (*DeadLetter, error) {
	if p.parts == 0 {
		return &p.DeadLetter, nil
	}

	keys := make([]store.Key, p.parts)
	for i := range keys {
		keys[i] = bodyParts.At(p.partKey(i + 1)...)
	}
	get := func(tx *store.Tx) (*DeadLetter, error) { return p.get(tx), nil }
	return store.UpdateResult(ctx, store.Named(db, "inbox.read_dead_letter"), time.Time{}, get, keys...)
}
