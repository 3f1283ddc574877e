package region

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"time"

	retryclient "github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Directory manages Regions that all write to one database. It stores the list of Regions in that
// database along with the home Region of each caller (a user or account), so no two Regions can
// disagree about either. [Fence] checks the stored home on every write made for a caller. Adding or
// removing a Region never changes a caller's home; only [Directory.Move] does.
type Directory struct{ DB store.DB }

// Member is a Region in a [Directory].
type Member struct {
	Name string `json:"name"`
	// URL is the base URL at which other Regions reach this one.
	URL string `json:"url"`
	// SeenAt is the time of the Region's latest heartbeat, or zero if the Region has never run.
	SeenAt time.Time `json:"seen_at,omitzero"`
}

var members = store.NewTable("regions", func(m *Member, c *store.Columns) {
	store.Text(c, "name", &m.Name)
	c.Key()
	c.Changes()
	store.Text(c, "url", &m.URL)
	c.Time("seen_at", &m.SeenAt)
})

var validName = regexp.MustCompile(`^[A-Za-z0-9][\w-]{0,62}$`)

// Add adds a Region, or changes its URL. The name has up to 63 letters, digits, '-' and '_', and
// the URL must use https except on loopback. Otherwise the error has CodeInvalid.
func (d Directory) Add(ctx context.Context, name, url string) error {
	if !validName.MatchString(name) {
		return store.Invalid(fmt.Sprintf("Region name %q: use up to 63 letters, digits, '-' or '_'", name))
	}
	base, err := retryclient.ParseRegion(url)
	if err != nil {
		return store.Invalid(err.Error())
	}

	return d.DB.Update(ctx, store.Op{Name: "region.add", Decide: func(tx *store.Tx) error {
		m := cmp.Or(members.Get(tx, store.S(name)), &Member{Name: name})
		m.URL = base.String()
		members.Put(tx, m)
		return nil
	}})
}

// Remove removes a Region, if it exists. Stop the Region first, or it may meanwhile become the home
// Region of a new caller (a user or account). If it is still some caller's home, the error has
// CodeStateChanged. The last Region can always be removed, which deletes every caller's home
// assignment.
func (d Directory) Remove(ctx context.Context, name string) error {
	all, err := d.Members(ctx)
	if err != nil {
		return err
	}

	// Removing the last Region deletes every caller's home assignment. Any other Region can be removed
	// only if it is no caller's home.
	last := len(all) == 1 && all[0].Name == name

	err = d.EachCaller(ctx, func(caller, home string) error {
		switch {
		case last:
			return d.drop(ctx, callerHomes.Drop, caller)
		case home == name:
			message := fmt.Sprintf("Region %s is still the home of %q; move that caller first", name, caller)
			return retrytype.Reject(retrytype.CodeStateChanged, message, nil)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return d.drop(ctx, members.Drop, name)
}

func (d Directory) drop(ctx context.Context, drop func(*store.Tx, ...store.Value), key string) error {
	return d.DB.Update(ctx, store.Op{Name: "region.remove", Decide: func(tx *store.Tx) error {
		drop(tx, store.S(key))
		return nil
	}})
}

// Members returns all Regions, ordered by name.
func (d Directory) Members(ctx context.Context) ([]Member, error) {
	var all []Member
	err := members.Each(ctx, d.DB, store.List{}, func(m *Member) bool {
		all = append(all, *m)
		return true
	})
	return all, err
}

// Heartbeat records that a Region is running and returns its new SeenAt, which increases with
// every call even if the clock does not. The error has CodeNotFound for an unlisted Region.
func (d Directory) Heartbeat(ctx context.Context, name string, now time.Time) (time.Time, error) {
	return store.UpdateResult(ctx, d.DB, now, func(tx *store.Tx) (time.Time, error) {
		m := members.Get(tx, store.S(name))
		if m == nil {
			return time.Time{}, errUnlisted(name)
		}

		m.SeenAt = m.SeenAt.Add(time.Microsecond)
		if now.After(m.SeenAt) {
			m.SeenAt = now.Truncate(time.Microsecond)
		}
		members.Put(tx, m)
		return m.SeenAt, nil
	}, members.At(store.S(name)))
}

// Move changes the home Region of caller, a user or account, to the given Region. It is one
// transaction and can be repeated. Once it has returned nil, the previous home's [Fence] commits
// nothing more for the caller, even if that Region is unreachable or paused. The error has
// CodeNotFound if the Region is not in the directory.
//
// Regions that each write to their own replica must use [Fence.Leave] and [Fence.Enter] instead.
func (d Directory) Move(ctx context.Context, caller, to string) error {
	return d.DB.Update(ctx, store.Op{
		Name:  "region.move",
		Reads: []store.Key{members.At(store.S(to)), callerHomes.At(store.S(caller))},
		Decide: func(tx *store.Tx) error {
			if members.Get(tx, store.S(to)) == nil {
				return errUnlisted(to)
			}
			callerHomes.Put(tx, &homeRow{caller: caller, home: to})
			return nil
		},
	})
}

// EachCaller calls f with each caller (a user or account) that has a stored home Region, ordered by
// caller, and stops at the first error.
func (d Directory) EachCaller(ctx context.Context, f func(caller, home string) error) error {
	var stopped error
	err := callerHomes.Each(ctx, d.DB, store.List{}, func(p *homeRow) bool {
		stopped = f(p.caller, p.home)
		return stopped == nil
	})
	return cmp.Or(err, stopped)
}

func errUnlisted(name string) error {
	return retrytype.Reject(retrytype.CodeNotFound, fmt.Sprintf("Region %q is not listed in the database", name), nil)
}
