package store_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// letter expires some time after it is read.
type letter struct {
	id   string
	read time.Time
}

func letters(name string, e store.Expiry) *store.Table[letter] {
	return store.NewTable(name, func(l *letter, c *store.Columns) {
		store.Text(c, "id", &l.id)
		c.Key()
		c.Changes()
		c.Time("read_at", &l.read)
	}, store.Index{Name: "read", By: []string{"read_at"}}).Expires(e)
}

func TestPrune_DeletesExpiredRows(t *testing.T) {
	t.Parallel()
	mail := letters("mail", store.Expiry{Index: "read", After: time.Hour})
	keepsakes := letters("keepsakes", store.Expiry{Index: "read", After: 24 * time.Hour})
	stubborn := letters("stubborn", store.Expiry{Index: "read", After: time.Hour}).
		EndedBy(func(tx *store.Tx, t *store.Table[letter], l *letter, _ time.Time) bool {
			if l.id != "b" {
				return false
			}
			t.Delete(tx, store.S(l.id))
			return true
		})
	db := memory.New()
	now := time.Unix(1e6, 0)
	tables := []*store.Table[letter]{mail, keepsakes, stubborn}
	err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
		for _, of := range tables {
			for i, id := range []string{"a", "b", "c", "d"} { // d was read exactly an hour ago
				of.Put(tx, &letter{id, now.Add(time.Duration(i-3)*time.Minute - time.Hour)})
			}
			of.Put(tx, &letter{id: "unread"})
		}
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	left := func() string {
		var all []string
		for _, of := range tables {
			ids := of.Name + ":"
			if err := of.Each(t.Context(), db, store.List{}, func(l *letter) bool { ids += " " + l.id; return true }); err != nil {
				t.Error(err)
			}
			all = append(all, ids)
		}
		return strings.Join(all, "; ")
	}
	schemas := []*store.Schema{mail.Schema, keepsakes.Schema, stubborn.Schema}
	for i, want := range []string{
		"4: mail: d unread; keepsakes: a b c d unread; stubborn: a c d unread",
		"0: mail: d unread; keepsakes: a b c d unread; stubborn: a c d unread",
	} {
		n, err := store.Prune(t.Context(), db, now, schemas, nil)
		if got := fmt.Sprintf("%d: %s", n, left()); got != want || err != nil {
			t.Errorf("step %d: got %s, %v, want %s", i+1, got, err, want)
		}
	}
	keep := map[string]time.Duration{"keepsakes": time.Hour + time.Minute}
	if n, err := store.Prune(t.Context(), db, now, schemas, keep); n != 2 || err != nil {
		t.Errorf("with a time for keepsakes: got %d, %v, want 2", n, err)
	}
}

func TestPrune_DeletesOldestThousandRows(t *testing.T) {
	t.Parallel()
	db, now, mail := memory.New(), time.Unix(1e6, 0), letters("mail", store.Expiry{Index: "read"})
	err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
		for i := range 1001 {
			mail.Insert(tx, &letter{fmt.Sprint(i), now.Add(-time.Duration(i+1) * time.Second)})
		}
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}

	n, err := store.Prune(t.Context(), db, now, []*store.Schema{mail.Schema}, nil)
	if newest, _ := mail.Find(t.Context(), db, store.S("0")); n != 1000 || err != nil || newest == nil {
		t.Errorf("got %d, %v, want 1000 deleted and the newest row left", n, err)
	}
}

func TestPrune_RejectsInvalidKeep(t *testing.T) {
	t.Parallel()
	tables := []*store.Schema{letters("mail", store.Expiry{Index: "read"}).Schema}
	keep := map[string]time.Duration{"mial": time.Hour, "mail": -time.Hour}
	_, err := store.Prune(t.Context(), memory.New(), time.Unix(1e6, 0), tables, keep)
	for _, want := range []string{`"mial"`, "positive"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to mention %s", err, want)
		}
	}
}

// renewing updates a row after each List, like a concurrent takeover.
type renewing struct {
	store.DB
	renew func()
}

func (r renewing) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := r.DB.List(ctx, l)
	r.renew()
	return rows, err
}

func TestPrune_KeepsRenewedRows(t *testing.T) {
	t.Parallel()
	now := time.Unix(1e6, 0)
	for name, mail := range map[string]*store.Table[letter]{
		"deleted": letters("mail", store.Expiry{Index: "read"}),
		"ended": letters("mail", store.Expiry{Index: "read"}).EndedBy(func(tx *store.Tx, t *store.Table[letter], l *letter, _ time.Time) bool {
			t.Delete(tx, store.S(l.id))
			return true
		}),
	} {
		db := memory.New()
		put := func(read time.Time) {
			if err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error { mail.Put(tx, &letter{"a", read}); return nil }}); err != nil {
				t.Error(err)
			}
		}
		put(now.Add(-time.Hour))
		n, err := store.Prune(t.Context(), renewing{db, func() { put(now.Add(time.Hour)) }}, now, []*store.Schema{mail.Schema}, nil)
		if found, findErr := mail.Find(t.Context(), db, store.S("a")); n != 0 || err != nil || found == nil || findErr != nil {
			t.Errorf("%s: got %d, %v, and %v, %v, want it left", name, n, err, found, findErr)
		}
	}
}
