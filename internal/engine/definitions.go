package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// definition records that a service has an operation. Its name and the way it derives keys are part
// of every stored request, so a release that changes them would call the provider again for a retry.
type definition struct {
	service, name string
	sample        string    // the provider's key for a fixed request
	seenAt        time.Time // roughly when a running process last defined the operation
}

var definitions = store.NewTable("operation_definitions", func(d *definition, c *store.Columns) {
	store.Text(c, "service", &d.service)
	store.Text(c, "name", &d.name)
	c.Key()
	store.Text(c, "sample_key", &d.sample)
	c.Changes()
	c.Time("seen_at", &d.seenAt)
})

const (
	// seenInterval is how often definition.seenAt is renewed.
	seenInterval = 5 * time.Minute

	// abandonedAfter is how long no process must have defined an operation before its unfinished
	// requests are reported.
	abandonedAfter = 3 * seenInterval
)

// Definition checks an operation against those that earlier releases of the service have recorded.
type Definition struct {
	Records Records
	Clock   clock.Clock

	// Sample is the provider's key for a fixed request.
	Sample func() string

	// Known reports whether this release defines an operation name, or declares that it does not.
	Known func(name string) bool

	// OtherServices names the services that are declared not to be this one under an earlier name.
	OtherServices []string

	// Report tells operators why the operation is disabled.
	Report func(ctx context.Context, problem string)

	renewAt  atomic.Pointer[time.Time] // nil until a check has passed
	disabled atomic.Pointer[error]
}

// Disabled returns the error with which [Definition.Verify] has rejected the operation, if it has.
func (d *Definition) Disabled() error {
	if err := d.disabled.Load(); err != nil && !d.Verified() {
		return *err
	}
	return nil
}

// Verified reports whether [Definition.Verify] has succeeded.
func (d *Definition) Verified() bool { return d.renewAt.Load() != nil }

// Verify returns an error if the operation may be an undeclared change of a recorded one, and
// otherwise records it. Most calls perform no I/O.
func (d *Definition) Verify(ctx context.Context) error {
	now, r := d.Clock.Now(), d.Records
	if at := d.renewAt.Load(); at != nil && now.Before(*at) {
		return nil
	}

	var own, missing, namesake, stranger *definition
	err := definitions.Each(ctx, r.DB, store.List{}, func(stored *definition) bool {
		switch {
		case inOtherRegion(stored.service, r.Service):
			if stored.name == r.Name && stored.sample != d.Sample() {
				stranger = stored
			}
		case stored.service != r.Service:
			if stored.name == r.Name && !slices.Contains(d.OtherServices, stored.service) {
				namesake = stored
			}
		case stored.name == r.Name:
			own = stored
		case !d.Known(stored.name):
			missing = stored
		}
		return true
	})

	switch {
	case err != nil:
	case stranger != nil:
		return d.disable(ctx, fmt.Errorf("operation %q derives other keys in %q; "+
			"create each Region's database as a copy, so that it has the same installation ID", r.Name, stranger.service))
	case own == nil && missing != nil:
		return d.disable(ctx, fmt.Errorf("operation %q is new and %q is no longer defined; "+
			"set Operation.RenamedFrom, or list %[2]q in Config.OtherOperations", r.Name, missing.name))
	case own == nil && namesake != nil:
		return d.disable(ctx, fmt.Errorf("operation %q is new to service %q, and service %q has it; "+
			"restore Config.Service, or list %[3]q in Config.OtherServices", r.Name, r.Service, namesake.service))
	case own == nil || now.Sub(own.seenAt) >= seenInterval:
		own, err = d.record(ctx, now)
	}

	if err != nil {
		return retryable(retrytype.CodeUnavailable, "the database is unavailable", err)
	}
	if own.sample != d.Sample() {
		return d.disable(ctx, fmt.Errorf("operation %q derives other keys than in earlier releases; "+
			"restore its ID function and key format, or define a new operation", r.Name))
	}

	d.renewAt.Store(new(now.Add(seenInterval)))
	return nil
}

func inOtherRegion(other, service string) bool {
	name, _, regional := strings.Cut(service, "@")
	return regional && other != service && strings.HasPrefix(other, name+"@")
}

// disable reports an unsafe change. It returns an error whose outcome is Unknown, since an earlier
// release may have run the request.
func (d *Definition) disable(ctx context.Context, cause error) error {
	d.Report(ctx, cause.Error())
	err := retryable(retrytype.CodeUnavailable, "the operation is disabled in this release", cause)
	d.disabled.Store(&err)
	return err
}

func (d *Definition) record(ctx context.Context, now time.Time) (*definition, error) {
	r, sample := d.Records, d.Sample()
	key := definitions.At(store.S(r.Service), store.S(r.Name))

	return store.UpdateResult(ctx, store.Named(r.DB, "operation.define"), now, func(tx *store.Tx) (*definition, error) {
		row := definitions.Get(tx, key.Values()...)
		if row == nil {
			row = &definition{service: r.Service, name: r.Name, sample: sample}
		}
		row.seenAt = now
		definitions.Put(tx, row)
		return row, nil
	}, key)
}

// Abandoned returns the first unfinished request of each of the service's operations that no running
// process has defined for some time.
func Abandoned(ctx context.Context, db store.DB, service string, now time.Time) (found []Guard, err error) {
	var names []string
	err = definitions.Each(ctx, db, store.List{Prefix: []store.Value{store.S(service)}}, func(d *definition) bool {
		if now.Sub(d.seenAt) > abandonedAfter {
			names = append(names, d.name)
		}
		return true
	})

	for _, name := range names {
		if err == nil {
			err = EachUnresolved(ctx, db, service, name, scheduler.Cursor{}, func(g *Guard, _ scheduler.Cursor) bool {
				found = append(found, *g)
				return false
			})
		}
	}
	return found, err
}

var errOtherHomes = store.Invalid("Fence.Homes or Config.StrongClaims differs from an earlier release or another Region; restore it")

// AgreeOnHomes records how a service assigns keys to Regions, and returns an error if one of its Regions has
// recorded another way. Each Region writes only its own row, and only once ready has succeeded.
func AgreeOnHomes(ctx context.Context, db store.DB, service, homes string, ready func(context.Context) error) error {
	own := definition{service: core.WithoutRegion(service) + " homes", name: "/" + service, sample: homes}
	var recorded, differs bool
	err := definitions.Each(ctx, db, store.List{Prefix: []store.Value{store.S(own.service)}}, func(d *definition) bool {
		recorded, differs = recorded || d.name == own.name, d.sample != homes
		return !differs
	})
	switch {
	case differs:
		return errOtherHomes
	case err != nil || recorded:
		return err
	}

	if err := ready(ctx); err != nil {
		return err
	}
	return db.Update(ctx, store.Op{Name: "homes.define", Decide: func(tx *store.Tx) error {
		if d := definitions.Get(tx, store.S(own.service), store.S(own.name)); d == nil {
			definitions.Put(tx, &own)
		} else if d.sample != homes {
			return errOtherHomes
		}
		return nil
	}})
}
