package broker

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"
)

// Checkpoint is a subscription's progress in one partition of a log. Unlike a single offset, it
// can record that messages were acknowledged after one that keeps failing.
type Checkpoint struct {
	// Next is the offset before which every message is acknowledged, except those in Pending.
	Next int64
	// Pending holds the unacknowledged offsets before Next, in ascending order.
	Pending []int64
	// Attempts holds the delivery counts of unacknowledged messages by offset.
	Attempts map[int64]int
}

// Floor returns the lowest unacknowledged offset. A process that takes over the partition must
// start reading there.
func (c Checkpoint) Floor() int64 {
	if len(c.Pending) > 0 {
		return c.Pending[0]
	}
	return c.Next
}

func (c Checkpoint) acked(offset int64) bool {
	_, pending := slices.BinarySearch(c.Pending, offset)
	return offset < c.Next && !pending
}

const checkpointPrefix = "rp1:"

// Encode returns c as text of at most limit (100 or more) bytes. If c does not fit, Encode omits
// the lowest delivery counts and the latest acknowledgements. That causes redeliveries, never loss.
//
// The format is base64 of varints: [Checkpoint.Floor]; pairs of a delivery count and its offset's
// distance from Floor, ended by a zero; and the gaps between consecutive elements of Pending and
// Next.
func (c Checkpoint) Encode(limit int) string {
	// room is the size limit before base64 encoding. The loops below check the size before they
	// append, so room leaves space for one more varint. The delivery counts may use half of room. The
	// highest counts are written first, so that the lowest are the ones omitted.
	room := base64.RawStdEncoding.DecodedLen(limit-len(checkpointPrefix)) - binary.MaxVarintLen64
	floor := c.Floor()
	data := binary.AppendUvarint(nil, uint64(floor))

	byCount := func(a, b int64) int { return cmp.Or(c.Attempts[b]-c.Attempts[a], cmp.Compare(a, b)) }
	for _, offset := range slices.SortedFunc(maps.Keys(c.Attempts), byCount) {
		if len(data) > room/2 {
			break
		}
		data = binary.AppendUvarint(data, uint64(c.Attempts[offset]))
		data = binary.AppendUvarint(data, uint64(offset-floor))
	}
	data = append(data, 0)

	for i := 0; i < len(c.Pending) && len(data) <= room; i++ {
		next := c.Next
		if i+1 < len(c.Pending) {
			next = c.Pending[i+1]
		}
		data = binary.AppendUvarint(data, uint64(next-c.Pending[i]))
	}
	return checkpointPrefix + base64.RawStdEncoding.EncodeToString(data)
}

// ParseCheckpoint decodes the result of Encode. For other input it returns the zero checkpoint,
// in which nothing is acknowledged.
//
// The text is a prefix and base64 of varints: the lowest unacknowledged offset; pairs of a delivery
// count and its offset's distance from that, ended by a zero; and the gaps from each pending offset
// to the next.
func ParseCheckpoint(text string) Checkpoint {
	text, ok := strings.CutPrefix(text, checkpointPrefix)
	data, err := base64.RawStdEncoding.DecodeString(text)
	ok = ok && err == nil

	// read returns base plus the next varint, and clears ok on malformed input or overflow.
	read := func(base int64) int64 {
		value, n := binary.Uvarint(data)
		if n <= 0 || value > uint64(math.MaxInt64-base) {
			ok = false
			return 0
		}
		data = data[n:]
		return base + int64(value)
	}

	// c.Next starts at the lowest unacknowledged offset, and reaches its final value after the last
	// gap.
	c := Checkpoint{Next: read(0), Attempts: map[int64]int{}}
	for count := read(0); ok && count > 0; count = read(0) {
		c.Attempts[read(c.Next)] = int(min(count, 1<<30))
	}
	for ok && len(data) > 0 {
		c.Pending = append(c.Pending, c.Next)
		c.Next = read(c.Next)
	}

	if !ok {
		return Checkpoint{}
	}
	return c
}
