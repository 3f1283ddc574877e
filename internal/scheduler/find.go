package scheduler

import (
	"context"
	"hash/crc32"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// [Index] sorts a queue's rows by lane, and each lane by due time. The lanes are in this order:
//
//	new work    one lane for each flow; those of a destination are adjacent and form a group
//	retries     likewise
//	laterLane   all work that was leased, or not due, when it was stored
const (
	tenantBits = 28
	retryLanes = 1 << 61
	laterLane  = 1 << 62
)

// lane returns the number by which [Index] groups the new work or the retries of f, which is one
// tenant's work for one destination. From the highest bits down, it consists of a flag for retries,
// a hash of the destination and a hash of the tenant. Flows whose hashes collide only lose some of
// their isolation.
func (f flow) lane(retry bool) int64 {
	destination := 1 + int64(crc32.ChecksumIEEE([]byte(f.destination))) // lane 0 stands for the start
	tenant := int64(crc32.ChecksumIEEE([]byte(f.tenant))) >> (32 - tenantBits)

	lane := destination<<tenantBits | tenant
	if retry {
		lane += retryLanes
	}
	return lane
}

// groupOf returns the highest lane of lane's group, which is the new work or the retries of one
// destination; see [flow.lane]. That number also identifies the group.
func groupOf(lane int64) int64 { return lane | (1<<tenantBits - 1) }

const (
	pageSize = 32
	maxPages = 8 // per turn

	// probeDepth is the size of a page that looks past the oldest work; see [Queue.needsLaterRows].
	probeDepth = 512

	// moveBatch is the number of rows that are moved out of [laterLane] together.
	moveBatch = 500
)

// bookmarks say where the next turn continues to read, so that successive samples cover every lane.
type bookmarks struct {
	queue  int64           // the lane after which the turn begins
	groups map[int64]int64 // for each group, the lane after which its second page begins
}

// A sample is the due work that one turn has found.
type sample struct {
	candidates []candidate
	keys       []store.Key        // by candidate.row
	earlier    map[store.Key]bool // the keys from all pages but the last; nil while there is one page

	backlog bool // there may be more due rows
	partial bool // some of those may be able to start although none of the candidates can
	resumed bool // it omits the lanes before a bookmark

	readAt time.Time

	contended bool // it omits rows that another replica may be claiming
}

// find returns a sample of the queue's due rows. While scans are slow, it reads only the rows that this
// process knows of (the shortlist). Otherwise it scans the index, from where the last scan stopped.
//
// Such a scan may skip the only work that can start, so find then scans a second time. It cannot leave
// that to the next call: a caller without Client.Run stops as soon as nothing starts.
func (q *Queue[T]) find(ctx context.Context, now time.Time) (sample, error) {
	if rest, ok := q.takeRest(now); ok {
		return rest, nil
	}
	if keys, ok := q.shortlist.Places(ctx, now); ok {
		return q.lookUp(ctx, keys, now)
	}

	found, err := q.scan(ctx, now)
	if err != nil {
		q.shortlist.Failed()
		return sample{}, err
	}
	q.shortlist.Scanned(found.search(now, q.Clock.Now()))

	missedOnlyEarlierLanes := found.resumed && !found.partial
	if missedOnlyEarlierLanes && !q.admitsAny(found.candidates, now) {
		return q.scan(ctx, now)
	}
	return found, nil
}

// lookUp returns the due rows among those with the given keys.
func (q *Queue[T]) lookUp(ctx context.Context, keys []store.Key, now time.Time) (sample, error) {
	if len(keys) == 0 {
		return sample{}, nil
	}
	stored, err := q.DB.Read(ctx, keys...)
	if err != nil {
		q.shortlist.Failed()
		return sample{}, err
	}

	rows := slices.DeleteFunc(stored, func(row store.Row) bool { return row == nil })

	var found sample
	q.collect(&found, rows, now)
	q.shortlist.LookedUp(found.search(now, q.Clock.Now()), 1)
	return found, nil
}

// search converts the sample for the queue's shortlist, which remembers where work was seen so that
// slow scans can be avoided. Marking the search as partial keeps the shortlist from relying on it.
func (s sample) search(began, ended time.Time) worker.Search[store.Key] {
	// Unlike a scan, a lookup would fetch the large inputs that are waiting, in every turn.
	large := slices.ContainsFunc(s.candidates, func(c candidate) bool { return c.bytes > 0 })

	search := worker.Search[store.Key]{Began: began, Ended: ended, Partial: s.backlog || large}
	if !s.backlog {
		for _, key := range s.keys {
			search.Seen = append(search.Seen, worker.Item[store.Key]{Place: key})
		}
	}
	return search
}

// scan returns a fair sample of the due rows, with a bounded number of queries. The index has a
// lane for each tenant of each destination, and the lanes of one destination form a group.
//
// Without a backlog, one query finds everything. With one, scan reads two pages of each group: the
// first, and one that moves through the group's other tenants from call to call. It reads on while
// nothing that it has found can start. q.bookmarks keeps the positions for the next call.
func (q *Queue[T]) scan(ctx context.Context, now time.Time) (sample, error) {
	marks := &q.bookmarks
	after := marks.queue
	found := sample{keys: q.pageKeys[:0], backlog: after > 0, resumed: after > 0, readAt: now}

	var entered int64 // the group whose first page has been read
	for pages := 0; pages < maxPages || entered != 0; pages++ {
		rows, full, err := q.readPage(ctx, after, now)
		if err != nil {
			return sample{}, err
		}
		q.collect(&found, rows, now)

		if !full {
			// This is the end of the due work, so the next turn starts from the beginning.
			if !found.backlog {
				clear(marks.groups)
			}
			marks.queue = 0
			return found, nil
		}
		found.backlog = true

		// Even a long page may end before the newest work.
		if len(rows) == probeDepth {
			if err := q.collectNewest(ctx, &found, rows[probeDepth-1], now); err != nil {
				return sample{}, err
			}
		}

		last := q.peek(rows[len(rows)-1])
		lane := q.Table.item(last).lane
		group := groupOf(lane)

		if lane == laterLane {
			// These rows are not sorted by flow. Move them to their own lanes for the next turn.
			marks.queue = 0
			found.partial = true
			return found, q.spread(ctx, now)
		}

		if group == entered {
			if pages < maxPages && !q.admitsAny(found.candidates, now) {
				after = lane // nothing can start yet, so try the group's next tenants
				continue
			}

			// Leave the group. The next turn continues with its remaining tenants.
			marks.groups[group] = lane
			found.partial = true
			after = group
			entered = 0
			continue
		}

		// The page has ended in a new group.
		switch {
		case pages >= maxPages:
			// Stop just before the group, so that the next turn begins with it.
			after = group - (1 << tenantBits)
			entered = 0
		case q.admitsOthers(last, now):
			// The destination has room, so read its other tenants, from where the last turn stopped.
			after = max(lane, marks.groups[group])
			entered = group
			if after > lane {
				found.resumed = true
			}
			delete(marks.groups, group)
		default:
			// The destination can take no more work, so skip the rest of its group.
			after = group
			entered = 0
		}
	}

	marks.queue = after
	found.partial = true
	return found, nil
}

// readPage returns a page of the rows whose lane in [Index] is greater than after. full reports
// that more due rows may follow.
func (q *Queue[T]) readPage(
	ctx context.Context, after int64, now time.Time,
) (rows []store.Row, full bool, err error) {
	size := q.pageSize

	// The lanes after a backlog often hold only the running attempts, which are not worth a page.
	if after > 0 && size > pageSize {
		rows, err = q.list(ctx, after, 1)
		if err != nil || len(rows) == 0 || q.endsDueWork(q.peek(rows[0]), now) {
			return nil, false, err
		}
	}

	rows, err = q.list(ctx, after, size)
	if err != nil {
		return nil, false, err
	}

	// The index can only be read from the oldest row, so reaching newer ones takes a longer page.
	if len(rows) == size && q.needsLaterRows(rows[size-1], now) {
		size = probeDepth
		rows, err = q.list(ctx, after, size)
		if err != nil {
			return nil, false, err
		}
	}

	if len(rows) < size {
		return rows, false, nil
	}
	return rows, !q.endsDueWork(q.peek(rows[size-1]), now), nil
}

// needsLaterRows reports whether a scan should read far beyond last, the end of a full page. After failures
// the newest work goes first. And rows that the application has locked, or that wait for their owners
// after an outage, must not hide those behind them.
func (q *Queue[T]) needsLaterRows(last store.Row, now time.Time) bool {
	row := q.peek(last)
	passedOver := now.Before(q.contended[q.Table.Of(last)])
	return passedOver || q.awaitsOwner(q.Table.item(row), now) || q.wantsNewest(row, now)
}

// endsDueWork reports whether no due row can follow row in the index. Only laterLane has rows that are
// not due. It is the last lane and sorted by due time, so the first such row ends the search.
func (q *Queue[T]) endsDueWork(row *T, now time.Time) bool {
	return q.Table.item(row).lane == laterLane && !q.isDue(row, now)
}

// peek decodes a row. The result is valid until the next call.
func (q *Queue[T]) peek(row store.Row) *T {
	q.Table.DecodeInto(q.peeked, q.DB.ID(), row)
	return q.peeked
}

// list returns up to limit of the queue's rows whose lane in [Index] is greater than afterLane,
// without their large columns. The rows are valid until the next call.
func (q *Queue[T]) list(ctx context.Context, afterLane int64, limit int) ([]store.Row, error) {
	prefix := []store.Value{blob(q.Service), blob(q.Name)}
	return q.DB.List(ctx, store.List{
		Table:   q.Table.Schema,
		Index:   Index.Name,
		Prefix:  prefix,
		After:   append(slices.Clip(prefix), store.N(afterLane)),
		Limit:   limit,
		MaxBlob: maxScannedBlob,
		Buffer:  q.page,
	})
}

// collect adds the rows that this process could claim to a sample.
func (q *Queue[T]) collect(found *sample, rows []store.Row, now time.Time) {
	if len(rows) == 0 {
		return
	}

	if found.earlier == nil && len(found.keys) > 0 {
		found.earlier = make(map[store.Key]bool, len(found.keys))
	}
	for _, key := range found.keys[len(found.earlier):] {
		found.earlier[key] = true
	}

	found.keys = slices.Grow(found.keys, len(rows))
	found.candidates = slices.Grow(found.candidates, len(rows))
	for _, r := range rows {
		key, row := q.Table.Of(r), q.peek(r)
		if !q.isDue(row, now) || q.skips(row) {
			continue
		}

		// A row that changes lanes between two queries is in both pages.
		if found.earlier[key] {
			continue
		}
		if now.Before(q.contended[key]) { // a recent turn could not claim it; see passOver
			found.contended = true
			continue
		}

		c := q.candidate(row, now)
		c.local = c.local && q.trustsLocal(key)
		c.row = len(found.keys)
		found.candidates = append(found.candidates, c)
		found.keys = append(found.keys, key)
	}
}

func (q *Queue[T]) candidate(row *T, now time.Time) candidate {
	item, work := q.Table.Describe(row)
	c := candidate{
		flow:  work.flow(),
		due:   item.due,
		bytes: item.bytes,
		retry: item.Tries > 0,
		local: q.Local != nil && q.Local(row, now),
	}
	if q.HasStake != nil && !c.local {
		c.staked = q.HasStake(row)
	}
	return c
}

// admitsOthers reports whether the destination of row has room for another tenant's work. It asks the
// policy about a copy of row that has just become due and belongs to an idle tenant. If even that could
// not start, a scan can skip the destination.
func (q *Queue[T]) admitsOthers(row *T, now time.Time) bool {
	c := q.candidate(row, now)
	c.tenant = "\x00" // stands for a tenant that has nothing running
	c.due = now
	c.bytes = 0
	return q.admitsAny([]candidate{c}, now)
}

// admitsAny reports whether the policy would start one of the candidates.
func (q *Queue[T]) admitsAny(due []candidate, now time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	chosen, _ := choose(q.load, due, 0, now)
	return len(chosen) > 0
}

// wantsNewest reports whether a scan should read far beyond row, because failures make the policy
// prefer later rows to it. It asks the policy about a copy of row that has just become due.
func (q *Queue[T]) wantsNewest(row *T, now time.Time) bool {
	if q.Table.item(row).lane == laterLane {
		return false
	}
	c := q.candidate(row, now)
	c.due = now

	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.load.copyFor([]candidate{c})
	defer l.recycle()

	if c.retry {
		// First calls that were rejected may be waiting for the circuit breaker. Read past them, or
		// they would hide the lookups behind them, which need not wait.
		return c.staked && l.stakeAt(c, now).After(now)
	}
	return l.prefersNewest(c, now) && l.hasWorker(c, now) && !l.readyAt(c, now).After(now)
}

// spread moves a batch of rows that have become due from [laterLane], the part of the index that is
// sorted only by time, to the lanes of their tenants. When many become due together, they would
// otherwise hide the other tenants' rows behind them.
func (q *Queue[T]) spread(ctx context.Context, now time.Time) error {
	rows, err := q.list(ctx, laterLane-1, moveBatch)
	if err != nil {
		return err
	}

	var keys []store.Key
	var bytes int
	for _, r := range rows {
		if row := q.peek(r); q.isDue(row, now) && bytes < byteBudget {
			keys = append(keys, q.Table.Of(r))
			bytes += q.Table.item(row).bytes
		}
	}

	db := store.Named(q.DB, q.Table.Kind+".spread")
	_, err = store.Sweep(ctx, db, now, keys, func(tx *store.Tx, key store.Key) bool {
		row := q.Table.Get(tx, key.Values()...)
		if row != nil && q.isDue(row, now) {
			q.Table.Save(tx, row, now) // Save recomputes the lane
		}
		return true
	})
	return err
}

// isDue reports whether a row is work of this queue that may be claimed.
func (q *Queue[T]) isDue(row *T, now time.Time) bool {
	i := q.Table.item(row)
	return q.holds(row) && !i.NextAt.After(now) && !i.Leased(now, q.Skew) && !q.awaitsOwner(i, now)
}

func (q *Queue[T]) skips(row *T) bool { return q.Skip != nil && q.Skip(row) }

// holds reports whether a row is unfinished work of this queue.
func (q *Queue[T]) holds(row *T) bool {
	i := q.Table.item(row)
	return i.service == q.Service && i.queue == q.Name
}
