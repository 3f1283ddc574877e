package outbox

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// These limits keep the cost of one scan for due events independent of the size of the backlog.
const (
	maxBatchBytes = 4 << 20  // a batch ends once its event bodies total this many bytes
	maxListedBlob = 16 << 10 // scans omit event bodies over this many bytes; they are read separately
	maxSkipped    = 1024     // a scan stops after skipping this many events that cannot be sent yet
	minPage       = 64       // smallest row limit of one query in a scan

	// rescanPause is the delay before scanning again after a scan that found no due events but
	// stopped before the end of the table.
	rescanPause = 100 * time.Millisecond
)

// Cursor is the position of a scan for due events. Each scan starts after it and wraps around, so
// that every ordering group gets a turn. The zero value is the beginning.
type Cursor struct {
	Slot  int
	Group string

	// More reports that the last scan for due events stopped early, so more events may be waiting.
	More bool
}

func (c Cursor) before(r *Row) bool { return c.Slot < r.Slot || c.Slot == r.Slot && c.Group < r.Group }

// order returns groups in the order in which a scan from c would reach them.
func (c Cursor) order(groups []string) []string {
	slices.SortFunc(groups, func(a, b string) int {
		return cmp.Or(cmp.Compare(slotOf(a), slotOf(b)), cmp.Compare(a, b))
	})
	for i, group := range groups {
		if cmp.Or(cmp.Compare(slotOf(group), c.Slot), cmp.Compare(group, c.Group)) > 0 {
			return slices.Concat(groups[i:], groups[:i])
		}
	}
	return groups
}

// scan finds the rows of one service or subscription that are ready to send. A row is ready if it
// and all earlier rows of its ordering group are due.
type scan struct {
	db      store.DB
	table   *store.Table[Row]
	owner   string
	now     time.Time
	limit   int
	exclude slotSet
	maxBlob int
	reader  *reader // if set, the scan reserves the ordering groups that it takes
	until   *Row    // if set, the scan ends once it has taken this row

	// If narrow is set, only these ordering groups are read. Each is read from its start, because a
	// cursor could pass an event that commits late, and the next one would then overtake it.
	narrow bool
	groups []string

	seen           []worker.Item[string] // the rows that were read, whether or not they are ready
	seenAll        bool                  // one small page had every row, even if the batch has no room for them
	queries        int
	rows           []Row
	bytes, skipped int
	beforeRows     Cursor // the last position before the first of rows
	end            Cursor
}

func (s *scan) full() bool {
	if s.until != nil && len(s.rows) > 0 && s.rows[len(s.rows)-1].same(*s.until) {
		return true
	}
	return len(s.rows) >= s.limit || s.bytes >= maxBatchBytes || s.skipped >= maxSkipped
}

// first runs the first scan for a batch, and returns the ready rows and the position of the next
// scan. While full scans are slow, it reads only the ordering groups in shortlist, where this
// process has recently stored or seen events. It reports what it has found to shortlist, which may
// be nil.
func (s *scan) first(
	ctx context.Context, start Cursor, shortlist *worker.Shortlist[string], c clock.Clock,
) ([]Row, Cursor, error) {
	if shortlist == nil {
		return s.from(ctx, start)
	}

	began := c.Now()
	s.groups, s.narrow = shortlist.Places(ctx, began)
	s.groups = start.order(s.groups)

	rows, end, err := s.from(ctx, start)
	if err != nil {
		shortlist.Failed()
		return nil, start, err
	}

	search := worker.Search[string]{Began: began, Ended: c.Now(), Seen: s.seen}
	search.Partial = end.More && !s.seenAll
	if s.narrow {
		shortlist.LookedUp(search, s.queries)
		return rows, end, nil
	}

	shortlist.Scanned(search)
	// The shortlist now has the groups of these rows. Fetch it again, so that [scan.confirm] can read
	// only those groups instead of repeating a slow scan.
	if len(rows) > 0 {
		s.groups, s.narrow = shortlist.Places(ctx, search.Ended)
		s.groups = start.order(s.groups)
	}
	return rows, end, nil
}

// from returns the rows that are ready to send, beginning after start and wrapping around, and the
// position at which the next scan continues.
func (s *scan) from(ctx context.Context, start Cursor) ([]Row, Cursor, error) {
	s.rows = nil
	s.bytes = 0
	s.skipped = 0
	s.seen = s.seen[:0]
	s.seenAll = false
	s.queries = 0
	s.beforeRows = start
	never := func(*Row) bool { return false }

	if s.narrow {
		for _, group := range s.groups {
			if err := s.collect(ctx, prefixOf(s.owner, group), nil, never); err != nil {
				return nil, start, err
			}
		}
		return s.rows, s.next(), nil
	}

	all := []store.Value{store.S(s.owner)}
	var after []store.Value
	if start.Slot > 0 || start.Group != "" {
		after = []store.Value{store.S(s.owner), store.N(start.Slot), store.S(start.Group)}
	}
	if err := s.collect(ctx, all, after, never); err != nil {
		return nil, start, err
	}
	if after != nil { // wrap around, and read up to the starting position
		if err := s.collect(ctx, all, nil, start.before); err != nil {
			return nil, start, err
		}
	}
	return s.rows, s.next(), nil
}

// next returns the position at which the next scan continues.
func (s *scan) next() Cursor {
	if s.full() {
		return s.end
	}
	return Cursor{} // starting at the beginning takes one query instead of two
}

// collect adds the ready rows that have prefix and follow the key after to s.rows, until the scan is
// full or stop returns true.
//
// A row is ready if it and all earlier rows of its ordering group are due, and its partition is not
// in s.exclude. collect also notes in s what it has read, and where the next scan continues.
func (s *scan) collect(ctx context.Context, prefix, after []store.Value, stop func(*Row) bool) error {
	list := store.List{
		Prefix:  prefix,
		After:   after,
		Limit:   max(s.limit, minPage),
		MaxBlob: s.maxBlob,
	}

	blocked := "" // the latest group with a row that is not due
	for !s.full() {
		s.queries++
		page, err := s.table.Rows(ctx, s.db, list)
		if err != nil {
			return err
		}

		for _, row := range page {
			s.seen = append(s.seen, worker.Item[string]{Place: row.Group, ID: row.ID})
		}
		if !s.narrow && list.After == nil && len(page) < minPage {
			s.seenAll = true
		}

		for _, row := range page {
			if stop(row) || s.full() {
				return nil
			}
			s.end = Cursor{Slot: row.Slot, Group: row.Group, More: true}

			switch {
			// Another relay has leased this slot. The row does not count as skipped, because the next
			// query jumps past the slot, which thus costs at most one page.
			case s.exclude[row.Slot]:
			case row.Group == blocked || !s.mayTake(row):
				blocked = row.Group
				s.skipped++
			default:
				s.rows = append(s.rows, *row)
				s.bytes += row.size
			}
			if len(s.rows) == 0 {
				s.beforeRows = s.end
			}
		}
		if len(page) < list.Limit {
			break
		}

		// If the page ends in a slot or group that cannot be sent, continue after that prefix of the
		// key, which skips all of its remaining rows.
		last := page[len(page)-1]
		list.After = last.key()
		switch {
		case s.exclude[last.Slot]:
			list.After, list.Limit = list.After[:slotPrefix], minPage
		case last.Group == blocked:
			list.After, list.Limit = list.After[:groupPrefix], minPage
		}
		if len(list.After) <= len(prefix) {
			break // that skips everything with the prefix
		}
	}
	return nil
}

// mayTake reports whether row is due, and no other scan of this process has reserved its ordering group.
func (s *scan) mayTake(row *Row) bool {
	if row.retries.NextAt.After(s.now) {
		return false
	}
	return s.reader == nil || s.reader.reserve(s, row.Group)
}

// confirm repeats the scan that found candidates, so that no event is sent before an earlier one of
// its ordering group. A scan is not a snapshot, so the first scan may have missed an earlier event
// that committed while it ran. The second scan begins after that commit, and sees the event. confirm
// returns each group's rows up to its last candidate. It leaves out the groups that the first scan
// has skipped on its way to the candidates.
//
// That orders the events of one transaction only if they become visible together, which DynamoDB does
// not promise.
func (s *scan) confirm(ctx context.Context, candidates []Row) ([]Row, error) {
	last := make(map[string]int64, len(candidates))
	for _, row := range candidates {
		last[row.Group] = row.Seq
	}

	s.until = &candidates[len(candidates)-1]
	rows, _, err := s.from(ctx, s.beforeRows)
	return slices.DeleteFunc(rows, func(row Row) bool {
		seq, seen := last[row.Group]
		return !seen || row.Seq > seq
	}), err
}

// loadBodies fetches the event bodies that the scan omitted because of their size, and drops the
// rows that have been deleted meanwhile.
func (s *scan) loadBodies(ctx context.Context, rows []Row) ([]Row, error) {
	incomplete := func(r Row) bool { return r.Body == nil && r.size > 0 }

	var missing []*Row
	for i := range rows {
		if incomplete(rows[i]) {
			missing = append(missing, &rows[i])
		}
	}
	if len(missing) == 0 {
		return rows, nil
	}

	keys := make([]store.Key, len(missing))
	for i, row := range missing {
		keys[i] = s.table.At(row.key()...)
	}
	found, err := s.db.Read(ctx, keys...)
	if err != nil {
		return nil, err
	}
	for i, stored := range found {
		if stored != nil {
			missing[i].Body = s.table.Decode(s.db.ID(), stored).Body
		}
	}
	return slices.DeleteFunc(rows, incomplete), nil
}

// byGroup splits the result of a scan into one slice per ordering group.
func byGroup(rows []Row) (groups [][]Row) {
	for start, i := 0, 1; i <= len(rows); i++ {
		if i == len(rows) || rows[i].Group != rows[start].Group {
			groups = append(groups, rows[start:i:i])
			start = i
		}
	}
	return groups
}
