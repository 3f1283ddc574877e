package locator_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// items is the mailbox of u1. Its helpers return the status and the stored record as one line.
type items struct {
	*testing.T
	locator.Records
}

func newItems(t *testing.T) items {
	t.Parallel()
	return items{t, locator.In(memory.New())}
}

func (i items) is(got, want any) {
	i.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		i.Errorf("got  %v\nwant %v", got, want)
	}
}

func second(n int64) time.Time { return time.Unix(n, 0).UTC() }

func mail(id string) locator.Name { return locator.Name{Kind: "mail", Owner: "u1", ID: id} }

func (i items) describe(n locator.Name, r locator.Result, err error) string {
	i.Helper()
	stored, lookErr := i.Get(i.Context(), n)
	if lookErr != nil || err == nil && !reflect.DeepEqual(stored, r.Record) ||
		stored != nil && stored.Value != nil && len(stored.Value) == 0 {
		i.Errorf("returned %+v, but stored %+v, %v", r.Record, stored, lookErr)
	}

	outcome := string(r.Status)
	if err != nil {
		outcome = string(retrytype.CodeOf(err))
	}
	if stored == nil {
		return outcome
	}

	return fmt.Sprintf("%s: %s %q %q, revision %d, %d to %d",
		outcome, stored.State, stored.Place, stored.Value, stored.Revision, stored.CreatedAt.Unix(), stored.ChangedAt.Unix())
}

func (i items) put(id, place, value string, now int64) string {
	i.Helper()
	r, err := i.Put(i.Context(), locator.Put{Name: mail(id), Place: place, Value: []byte(value), Now: second(now)})
	return i.describe(mail(id), r, err)
}

func (i items) move(id, from, to string, revision, now int64) string {
	i.Helper()
	r, err := i.Move(i.Context(), locator.Move{
		Name:     mail(id),
		From:     from,
		To:       to,
		Revision: revision,
		Now:      second(now),
	})
	return i.describe(mail(id), r, err)
}

func (i items) delete(id string, now int64) string {
	i.Helper()
	r, err := i.Delete(i.Context(), locator.Delete{Name: mail(id), Now: second(now)})
	return i.describe(mail(id), r, err)
}

func TestRecords_OperationsAreIdempotent(t *testing.T) {
	i := newItems(t)
	i.is(i.move("m9", "Inbox", "Archive", 0, 1), "not_found")
	i.is(i.delete("m9", 1), "not_found")
	i.is(i.put("m9", "", "blob", 1), "invalid")
	inbox := `PRESENT "Inbox" "blob", revision 1, 1 to 1`
	i.is(i.put("m9", "Inbox", "blob", 1), "created: "+inbox)
	i.is(i.put("m9", "Spam", "blob", 2), "exists: "+inbox)
	i.is(i.put("m9", "Inbox", "another", 2), "mismatch: "+inbox)
	i.is(i.move("m9", "Spam", "Archive", 0, 3), "conflict: "+inbox)
	i.is(i.move("m9", "Inbox", "Archive", 2, 3), "conflict: "+inbox)
	i.is(i.move("m9", "Inbox", "", 0, 3), "invalid: "+inbox)
	archive := `PRESENT "Archive" "blob", revision 2, 1 to 4`
	i.is(i.move("m9", "Inbox", "Archive", 1, 4), "moved: "+archive)
	i.is(i.move("m9", "Inbox", "Archive", 1, 5), "already_moved: "+archive)
	i.is(i.put("m9", "Inbox", "blob", 5), "exists: "+archive)
	tombstone := `TOMBSTONE "" "", revision 3, 1 to 6`
	i.is(i.delete("m9", 6), "deleted: "+tombstone)
	i.is(i.delete("m9", 7), "gone: "+tombstone)
	i.is(i.move("m9", "Archive", "Inbox", 0, 7), "gone: "+tombstone)
	i.is(i.put("m9", "Inbox", "blob", 1e9), "gone: "+tombstone)
	i.is(i.put("M9", "Inbox", "", 1), `created: PRESENT "Inbox" "", revision 1, 1 to 1`)
	i.is(i.put("m1", "Inbox", strings.Repeat("x", locator.MaxValueBytes), 1)[:17], "created: PRESENT ")
}

func TestPut_ComparesCustomFingerprint(t *testing.T) {
	i := newItems(t)
	for value, want := range []string{"created", "exists"} {
		r, err := i.Put(t.Context(), locator.Put{
			Name:        mail("m9"),
			Place:       "Inbox",
			Fingerprint: retrytype.FingerprintOf(retrytype.Text("message", "m9")),
			Value:       fmt.Append(nil, value),
		})
		i.is(i.describe(mail("m9"), r, err), want+`: PRESENT "Inbox" "0", revision 1, -62135596800 to -62135596800`)
	}

	_, err := i.Put(t.Context(), locator.Put{Name: mail("m9"), Place: "Inbox", Fingerprint: "no"})
	i.is(retrytype.CodeOf(err), retrytype.CodeInvalid)
}

func TestList_PagesInIDOrder(t *testing.T) {
	i := newItems(t)
	for _, id := range []string{"m3", "m1", "m2", "m10", "M1", "é", "m4"} {
		i.put(id, "Inbox", id, 1)
		for _, other := range []locator.Name{
			{Kind: "mail", Owner: "u2", ID: id},
			{Kind: "file", Owner: "u1", ID: id},
		} {
			_, _ = i.Put(t.Context(), locator.Put{Name: other, Place: "Inbox"})
		}
	}

	i.move("m2", "Inbox", "Archive", 0, 2)
	i.delete("m4", 2)
	for _, c := range []struct {
		place, after string
		limit        int
		want         string
	}{
		{"Inbox", "", 99, "M1 m1 m10 m3 é"},
		{"Inbox", "", 2, "M1 m1"},
		{"Inbox", "m1", 2, "m10 m3"},
		{"Inbox", "m2", 9, "m3 é"},
		{"Inbox", "", 0, ""},
		{"Archive", "", 9, "m2"},
		{"", "", 9, ""},
	} {
		list, err := i.List(t.Context(), locator.List{
			Kind:  "mail",
			Owner: "u1",
			Place: c.place,
			After: c.after,
			Limit: c.limit,
		})

		ids := make([]string, len(list))
		for n := range list {
			ids[n] = list[n].ID
		}
		i.is(fmt.Sprint(strings.Join(ids, " "), err), c.want+"<nil>")
	}
}
