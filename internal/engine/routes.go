package engine

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	// OnceOwner stands for retryproof.Once among the owners of a route. It is not a valid operation name.
	OnceOwner = "(once)"

	// ownerPrefix keeps [Definition.Verify] from taking an owner for another service's operation.
	ownerPrefix = "/"

	// routeGroups bounds the rows and memory of [Routes], since clients choose the endpoints.
	routeGroups = 1024

	// ownersTTL is how long a running process may overlook that another release has moved a route.
	ownersTTL = time.Minute
)

// Routes finds requests that another release has stored under another owner: an operation or Once.
// Each owner derives its own IDs, so it would take their retries for new requests.
//
// Endpoints are hashed into groups, whose owners are recorded as definitions. Only a request in a
// group with several owners costs an extra read, which is also the only effect of a collision.
type Routes struct {
	DB      store.DB
	Service string
	Clock   clock.Clock
	Timeout time.Duration // limits a check, which the caller's context does not cancel

	// ID returns the ID of a request to the named operation.
	ID func(operation string, scope retrytype.Scope) retrytype.ID

	groups [routeGroups]atomic.Pointer[routeOwners]
}

type routeOwners struct {
	names  []string
	readAt time.Time
}

func (o *routeOwners) has(owner string) bool { return o != nil && slices.Contains(o.names, owner) }

func (o *routeOwners) current(owner string, now time.Time) bool {
	return o.has(owner) && now.Sub(o.readAt) < ownersTTL
}

// Elsewhere returns the ID and state of the request with this scope if an owner other than the given
// one has stored it. Otherwise the state is empty.
func (r *Routes) Elsewhere(ctx context.Context, owner string, scope retrytype.Scope) (retrytype.ID, retrytype.State, error) {
	group := groupOf(scope.Endpoint)
	if cached := r.groups[group].Load(); cached.current(owner, r.Clock.Now()) && len(cached.names) == 1 {
		return "", "", nil
	}
	ctx, cancel := r.Clock.WithTimeout(context.WithoutCancel(ctx), r.Timeout)
	defer cancel()

	names, err := r.owners(ctx, owner, group)
	for _, name := range names {
		if name == owner || err != nil {
			continue
		}

		if name == OnceOwner {
			var row *OnceKey
			if row, err = OnceKeys.Find(ctx, r.DB, store.S(OnceID(r.Service, scope))); row != nil {
				return row.ID, row.State, nil
			}
			continue
		}

		var g *Guard
		if g, err = (Records{DB: r.DB, Service: r.Service, Name: name}).Find(ctx, r.ID(name, scope)); g != nil {
			return g.ID, g.State, nil
		}
	}

	if err != nil {
		err = retryable(retrytype.CodeUnavailable, "the database is unavailable", err)
	}
	return "", "", err
}

// groupOf ignores path segments with digits, so that the resources of a route tend to share a group.
func groupOf(endpoint string) uint32 {
	words := slices.DeleteFunc(strings.Split(endpoint, "/"), func(s string) bool { return strings.ContainsAny(s, "0123456789") })
	return crc32.ChecksumIEEE([]byte(strings.Join(words, "/"))) % routeGroups
}

// owners records owner for a group, and returns all its owners. Most calls perform no I/O.
func (r *Routes) owners(ctx context.Context, owner string, group uint32) ([]string, error) {
	now, cached := r.Clock.Now(), r.groups[group].Load()
	if cached.current(owner, now) {
		return cached.names, nil
	}

	var names []string
	service := fmt.Sprintf("%s route %d", r.Service, group)
	err := definitions.Each(ctx, r.DB, store.List{Prefix: []store.Value{store.S(service)}}, func(d *definition) bool {
		names = append(names, strings.TrimPrefix(d.name, ownerPrefix))
		return true
	})
	switch {
	case err != nil && cached.has(owner): // a key store can replay while the database is down
		names, err = cached.names, nil
	case err == nil && !slices.Contains(names, owner):
		names = append(names, owner)
		err = r.DB.Update(ctx, store.Op{Name: "route.define", Now: now, Decide: func(tx *store.Tx) error {
			if definitions.Get(tx, store.S(service), store.S(ownerPrefix+owner)) == nil {
				definitions.Put(tx, &definition{service: service, name: ownerPrefix + owner, seenAt: now})
			}
			return nil
		}})
	}

	if err == nil {
		r.groups[group].Store(&routeOwners{names, now})
	}
	return names, err
}

// OperationID returns the default ID of a request to the named operation.
func OperationID(service, name string, s retrytype.Scope) retrytype.ID {
	return ShortID("op", core.WithoutRegion(service), name, s.Endpoint, s.Caller, string(s.Key))
}
