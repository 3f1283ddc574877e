// Package budget limits how many connections of the application's pool background work may hold, so
// that requests always find one.
//
// It counts the transactions that run the application's code, such as subscribers and the Commit of a
// started operation, because only those can be slow. The library's own statements never wait for it,
// so a slow subscriber cannot make a lease expire.
package budget

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// Budget is one client's access to the connections that background work may use. A nil Budget has no limit.
type Budget struct {
	// Pool identifies the pool. The budgets of all clients that share it count the same connections.
	Pool  any
	Limit int
	Clock clock.Clock
}

// usage is the state of one pool.
type usage struct {
	total   int
	held    map[string]int           // by user, such as a subscription
	took    map[string]time.Duration // how long each user last held a connection
	waiting []*request               // oldest first
}

type request struct {
	user    string
	limit   int
	turnAt  time.Time // its place in the line
	granted bool
	wake    context.CancelFunc
}

// pools has an entry for each pool that background work is using.
var (
	mu    sync.Mutex
	pools = map[any]*usage{}
)

var errExhausted = store.Unavailable(errors.New("background work is using all of its connections; " +
	"enlarge the pool, or raise Config.BackgroundConnections"))

// Acquire waits for up to maxWait until user may take a connection. The user that holds the fewest
// goes first. Among those, a quick transaction overtakes a slow one for a limited time.
func (b *Budget) Acquire(ctx context.Context, user string, maxWait time.Duration) (release func(), _ error) {
	if b == nil {
		return func() {}, nil
	}

	ctx, wake := b.Clock.WithTimeout(ctx, maxWait)
	defer wake()

	r := &request{user: user, limit: b.Limit, wake: wake}
	now := b.Clock.Now()
	b.update(func(u *usage) {
		// A user whose last transaction was slow queues as if it had arrived later.
		r.turnAt = now.Add(min(4*u.took[user], maxWait/4))
		u.waiting = append(u.waiting, r)
	})
	b.Clock.Wait(ctx) // a grant ends the wait by calling r.wake
	b.update(func(u *usage) { u.remove(r) })

	if !r.granted {
		return nil, errExhausted
	}

	grantedAt := b.Clock.Now()
	return func() {
		took := b.Clock.Now().Sub(grantedAt)
		b.update(func(u *usage) {
			u.count(user, -1)
			u.took[user] = took
		})
	}, nil
}

// IsWaiting reports whether user is waiting for a connection.
func (b *Budget) IsWaiting(user string) (waiting bool) {
	if b == nil {
		return false
	}
	b.update(func(u *usage) {
		waiting = slices.ContainsFunc(u.waiting, func(r *request) bool { return r.user == user })
	})
	return waiting
}

// Cap returns how many of n workers can have a connection at once.
func (b *Budget) Cap(n int) int {
	if b == nil {
		return n
	}
	return min(n, b.Limit)
}

// update changes the pool's state, and then grants the requests that fit.
func (b *Budget) update(change func(*usage)) {
	mu.Lock()
	defer mu.Unlock()

	u := pools[b.Pool]
	if u == nil {
		u = &usage{held: map[string]int{}, took: map[string]time.Duration{}}
		pools[b.Pool] = u
	}
	change(u)

	for r := u.next(); r != nil; r = u.next() {
		u.remove(r)
		u.count(r.user, +1)
		r.granted = true
		r.wake()
	}
	if u.total == 0 {
		delete(pools, b.Pool)
	}
}

// next returns the request to grant, or nil.
func (u *usage) next() *request {
	var best *request
	for _, r := range u.waiting {
		// One user leaves a connection to the others, unless it would then have only one itself.
		if u.total >= r.limit || u.held[r.user] >= max(2, r.limit-1) {
			continue
		}
		if best == nil || u.before(r, best) {
			best = r
		}
	}
	return best
}

func (u *usage) before(a, b *request) bool {
	if u.held[a.user] != u.held[b.user] {
		return u.held[a.user] < u.held[b.user]
	}
	return a.turnAt.Before(b.turnAt)
}

func (u *usage) remove(r *request) {
	u.waiting = slices.DeleteFunc(u.waiting, func(other *request) bool { return other == r })
}

func (u *usage) count(user string, n int) {
	u.total += n
	u.held[user] += n
}
