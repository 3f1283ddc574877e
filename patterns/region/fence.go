package region

import (
	"context"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Fence is a Region's copy of a database, in which a caller's requests change something only while the
// caller is at home here. The caller's home is a row of that database, and each decision made for the
// caller rests on it. Only one Region at a time may change that row, so no two accept a caller at once,
// whatever their clocks say:
//
//  1. Leave, in the old home: from that commit on it accepts the caller no more;
//  2. the row travels to the new home behind all that was committed before it;
//  3. Enter, in the new home, which finds the row: from that commit on it accepts the caller.
//
// In between nobody does, and requests are told to come again. What was under way in the old home cannot be
// settled there any more: the new home takes it over when its lease has ended, with the same derived names.
//
// It binds what is done under [WithCaller], as [Router] calls its handler. Loops have no caller: let those
// that settle effects run in one Region.
type Fence struct {
	store.DB
	// Here is this Region.
	Here string
	// Homes says where callers begin. Once a caller has been here the row decides, and Homes may change.
	Homes Homes
	// Replicated reports whether all that the other Region wrote before a caller left it has come. Defaults to
	// yes, which is right where a copy shows commits in their order, as PostgreSQL's do. DynamoDB's global
	// tables do not: wait for longer than their lag there.
	Replicated func(ctx context.Context, from string) (bool, error)
}

// homeRow is where a caller is at home, and on the way to.
type homeRow struct {
	caller, home, next string
}

var callerHomes = store.NewTable("caller_homes", func(p *homeRow, c *store.Columns) {
	store.Text(c, "caller", &p.caller)
	c.Key()
	c.Changes()
	store.Text(c, "home", &p.home)
	store.Text(c, "next_home", &p.next)
})

// Tables are those of a Fence.
func Tables() []*store.Schema { return []*store.Schema{callerHomes.Schema} }

type callerKey struct{}

// WithCaller says for whom the work under ctx is done.
func WithCaller(ctx context.Context, caller string) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

func errMoving() error {
	return retryproof.Reject(retryproof.CodeUnavailable, "the caller is moving to another Region", nil)
}

// Home is the caller's home as far as this Region knows. The error has CodeUnavailable while the caller is
// on the move.
func (f Fence) Home(ctx context.Context, caller string) (string, error) {
	p, err := callerHomes.Find(ctx, f.DB, store.S(caller))
	switch {
	case err != nil:
		return "", err
	case p == nil:
		return f.Homes.Of(caller), nil
	case p.next != "":
		return "", errMoving()
	}
	return p.home, nil
}

// Update is DB's. A decision for a caller who is not at home here is refused with CodeOtherRegion, or with
// CodeUnavailable while the caller is on the move; nothing is written.
func (f Fence) Update(ctx context.Context, op store.Op) error {
	caller, ok := ctx.Value(callerKey{}).(string)
	if !ok {
		return f.DB.Update(ctx, op)
	}
	decide := op.Decide
	op.Reads = append(slices.Clip(op.Reads), callerHomes.At(store.S(caller)))
	op.Decide = func(tx *store.Tx) error {
		if _, err := f.checkHome(tx, caller); err != nil {
			return err
		}
		return decide(tx)
	}
	return f.DB.Update(ctx, op)
}

// checkHome gives the place of a caller who is at home here. Its row is made when it is missing: databases do not
// lock what is absent, and Leave would not see those who are at work.
func (f Fence) checkHome(tx *store.Tx, caller string) (*homeRow, error) {
	p := callerHomes.Get(tx, store.S(caller))
	if p == nil {
		p = &homeRow{caller: caller, home: f.Homes.Of(caller)}
		if p.home == f.Here {
			callerHomes.Put(tx, p)
		}
	}
	switch {
	case p.next != "":
		return p, errMoving()
	case p.home != f.Here:
		return p, retryproof.Reject(retryproof.CodeOtherRegion, "the caller's home Region is "+p.home, nil)
	}
	return p, nil
}

// Leave ends the caller's time in this Region. It may be repeated. The error is NotDone with CodeOtherRegion
// when the caller is not at home here, and with CodeUnavailable when they are on the way to a third Region.
func (f Fence) Leave(ctx context.Context, caller, to string) error {
	if to == "" || to == f.Here {
		return retryproof.Reject(retryproof.CodeInvalid, "a caller leaves for another Region", nil)
	}
	return f.DB.Update(ctx, store.Op{Name: "region.leave", Reads: []store.Key{callerHomes.At(store.S(caller))}, Decide: func(tx *store.Tx) error {
		p, err := f.checkHome(tx, caller)
		if p.home == f.Here && p.next == to {
			return nil // the answer was lost
		}
		if err == nil {
			p.next = to
			callerHomes.Put(tx, p)
		}
		return err
	}})
}

// Enter begins the caller's time in this Region. It may be repeated. The error is NotDone with CodeConflict
// as long as the old home's Leave, or what that one wrote before it, has not come: try again.
func (f Fence) Enter(ctx context.Context, caller string) error {
	seen, err := callerHomes.Find(ctx, f.DB, store.S(caller))
	if err != nil {
		return err
	}
	if seen != nil && f.Replicated != nil && seen.next == f.Here {
		if all, err := f.Replicated(ctx, seen.home); err != nil || !all {
			return store.Conflict(err)
		}
	}
	return f.DB.Update(ctx, store.Op{Name: "region.enter", Reads: []store.Key{callerHomes.At(store.S(caller))}, Decide: func(tx *store.Tx) error {
		p := callerHomes.Get(tx, store.S(caller))
		switch {
		case p != nil && p.home == f.Here && p.next == "":
			return nil
		case p == nil || p.next != f.Here, seen == nil || *p != *seen: // Replicated was asked about what was seen
			return retryproof.Reject(retryproof.CodeConflict, "the caller's old home has not let go, or its word has not come yet", nil)
		}
		p.home, p.next = f.Here, ""
		callerHomes.Put(tx, p)
		return nil
	}})
}

// Fenced is a Fence around a database in which a service has tables of its own.
type Fenced[T any] struct {
	Fence
	db store.Transactor[T]
}

// NewFenced gives the fence of a database that others write to in transactions; f.DB is not used.
func NewFenced[T any](db store.Transactor[T], f Fence) Fenced[T] {
	f.DB = db
	return Fenced[T]{f, db}
}

// Within is Transactor's.
func (f Fenced[T]) Within(tx T) store.DB {
	in := f.Fence
	in.DB = f.db.Within(tx)
	return in
}

// Transact is Transactor's.
func (f Fenced[T]) Transact(ctx context.Context, opts store.TxOptions, do func(ctx context.Context, tx T) error) error {
	return f.db.Transact(ctx, opts, do)
}
