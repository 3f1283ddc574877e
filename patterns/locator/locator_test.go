package locator_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

var m9 = locator.Name{Kind: "mail", Owner: "u1", ID: "m9"}

func must(t *testing.T) func(locator.Result, error) locator.Result {
	return func(r locator.Result, err error) locator.Result {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
}

// folders is a naive implementation that only checks whether the item is in the target folder.
type folders map[string]string // folder and id to content

func (f folders) put(folder, id, content string) {
	if _, stored := f[folder+"/"+id]; !stored {
		f[folder+"/"+id] = content
	}
}

func (f folders) move(id, from, to string) {
	f[to+"/"+id] = f[from+"/"+id]
	delete(f, from+"/"+id)
}

func TestPut_DoesNotRecreateMovedOrDeletedItem(t *testing.T) {
	t.Parallel()
	ctx, store, naive, ok := t.Context(), locator.In(memory.New()), folders{}, must(t)
	parse := func() locator.Status {
		naive.put("Inbox", "m9", "blob 9")
		return ok(store.Put(ctx, locator.Put{Name: m9, Place: "Inbox", Value: []byte("blob 9")})).Status
	}

	inInbox := func() int {
		items, err := store.List(ctx, locator.List{Kind: "mail", Owner: "u1", Place: "Inbox", Limit: 10})
		if err != nil {
			t.Fatal(err)
		}
		return len(items)
	}
	if got := parse(); got != locator.Created || inInbox() != 1 {
		t.Errorf("got %v and %d in Inbox, want created and 1", got, inInbox())
	}

	ok(store.Move(ctx, locator.Move{Name: m9, From: "Inbox", To: "Archive"}))
	naive.move("m9", "Inbox", "Archive")
	if got := parse(); got != locator.Exists || inInbox() != 0 {
		t.Errorf("after the move: got %v and %d in Inbox, want exists and 0", got, inInbox())
	}
	if len(naive) != 2 {
		t.Errorf("after the move: got %v, want a duplicate in the naive version", naive)
	}

	ok(store.Delete(ctx, locator.Delete{Name: m9}))
	clear(naive)
	if got := parse(); got != locator.Gone || inInbox() != 0 {
		t.Errorf("after the deletion: got %v and %d in Inbox, want gone and 0", got, inInbox())
	}
	if len(naive) != 1 {
		t.Errorf("after the deletion: got %v, want the naive version to recreate the item", naive)
	}
}

func TestMove_RevisionRejectsDelayedDuplicate(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		revision int64
		want     locator.Status
		place    string
	}{{1, locator.Conflict, "Inbox"}, {0, locator.Moved, "Archive"}} {
		ctx, store, ok := t.Context(), locator.In(memory.New()), must(t)
		archive := locator.Move{Name: m9, From: "Inbox", To: "Archive", Revision: c.revision}
		ok(store.Put(ctx, locator.Put{Name: m9, Place: "Inbox"}))
		ok(store.Move(ctx, archive))
		ok(store.Move(ctx, locator.Move{Name: m9, From: "Archive", To: "Inbox"}))
		if got := ok(store.Move(ctx, archive)); got.Status != c.want || got.Record.Place != c.place {
			t.Errorf("revision %d: got %v at %q, want %v at %q",
				c.revision, got.Status, got.Record.Place, c.want, c.place)
		}
	}
}

func TestRecords_RejectInvalidRequests(t *testing.T) {
	t.Parallel()
	ctx, items := t.Context(), locator.In(memory.New())
	errorOf := func(_ locator.Result, err error) error { return err }
	long := []byte(strings.Repeat("x", locator.MaxValueBytes+1))
	for what, err := range map[string]error{
		"a value too long":  errorOf(items.Put(ctx, locator.Put{Name: m9, Place: "Inbox", Value: long})),
		"a bad fingerprint": errorOf(items.Put(ctx, locator.Put{Name: m9, Place: "Inbox", Fingerprint: "x"})),
		"no place":          errorOf(items.Put(ctx, locator.Put{Name: m9})),
		"no name":           errorOf(items.Put(ctx, locator.Put{Place: "Inbox"})),
		"From equals To":    errorOf(items.Move(ctx, locator.Move{Name: m9, From: "Inbox", To: "Inbox"})),
		"no From":           errorOf(items.Move(ctx, locator.Move{Name: m9, To: "Inbox"})),
		"revision -1":       errorOf(items.Move(ctx, locator.Move{Name: m9, From: "Inbox", To: "Archive", Revision: -1})),
		"no ID":             errorOf(items.Delete(ctx, locator.Delete{Name: locator.Name{Kind: "mail", Owner: "u1"}})),
	} {
		if retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("%s: got %v, want NotDone with CodeInvalid", what, err)
		}
	}
}
