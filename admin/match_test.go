package admin_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

type mailJob = retryproof.Job[store.DB, mail]

// startFor starts n jobs without a key, which store only a hash of their caller.
func (s *shop) startFor(job *mailJob, caller string, n int, options ...retryproof.StartOption) (ids []string) {
	s.Helper()
	ctx := retryproof.OnBehalfOf(s.Context(), caller)
	equal(s, "Start", s.client.Transact(ctx, func(ctx context.Context, tx store.DB) error {
		ids = nil
		for range n {
			started, err := job.Start(ctx, tx, mail{To: "list@example.com"}, options...)
			if err != nil {
				return err
			}
			ids = append(ids, string(started.ID))
		}
		return nil
	}), nil)
	return ids
}

// wantWork checks that all pages of a list together have each of the IDs once, and no other.
func (s *shop) wantWork(stage string, f admin.Filter, want []string) {
	s.Helper()
	var got []string
	for {
		page := must(s.tool().Work(s.Context(), stage, f))
		for _, r := range page.Items {
			got = append(got, string(r.ID))
		}
		if f.After = page.Next; f.After == "" {
			break
		}
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		s.Errorf("%+v: got %d items, want %d others: %.200v", f, len(got), len(want), fmt.Sprint(got))
	}
}

func TestFilter_ContainsTakesOnlyWholeWords(t *testing.T) {
	t.Parallel()
	for text, c := range map[string]struct{ selects, spares []string }{
		"tenant-1": {
			selects: []string{"tenant-1", "TENANT-1", "for tenant-1.", "tenant-12 and tenant-1", "/t/tenant-1/x"},
			spares:  []string{"tenant-12", "tenant-1-eu", "tenant-1_b", "tenant-1.5", "sub-tenant-1", "mytenant-1"},
		},
		"ann@example.com": {
			selects: []string{"ann@example.com", "Ann <ann@example.com>", "bob@example.com,ann@example.com"},
			spares:  []string{"joann@example.com", "jo.ann@example.com", "jo+ann@example.com", "ann@example.com.au"},
		},
		"example.com": {selects: []string{"ann@example.com"}, spares: []string{"ann@myexample.com"}},
		"42":          {selects: []string{"42", "order 42", "#42"}, spares: []string{"142", "421", "42.50", "4200"}},
		"500":         {selects: []string{"500, or more", "order:500"}, spares: []string{"$1,500", "500,000", "500,50"}},
		"17":          {selects: []string{"17: late"}, spares: []string{"2027-01-05T09:17:00Z", "17:30"}},
		"spring sale": {selects: []string{"The spring sale!"}, spares: []string{"offspring sale", "spring salesman"}},
		"rené":        {selects: []string{"RENÉ"}, spares: []string{"renée", "irené"}},
		"-":           {selects: []string{"a - b"}, spares: []string{"a-b"}},
	} {
		s := newShop(t)
		job := must(retryproof.DefineJob(s.client, "mail", deliver))
		for _, to := range slices.Concat(c.selects, c.spares) {
			s.startMails(job, retryproof.StartItem[mail]{Input: mail{To: to}})
		}

		listed := s.work(s.Admin, "", admin.Filter{Contains: text})
		for _, r := range listed {
			to, _, _ := strings.Cut(r.Summary, " · ")
			_, to, _ = strings.Cut(to, ": ")
			equal(t, fmt.Sprintf("%q may select %q", text, to), slices.Contains(c.selects, to), true)
		}
		equal(t, "items with "+text, len(listed), len(c.selects))
		equal(t, "found by a search for "+text, len(all(s, s.Search, admin.Filter{Contains: text})), len(c.selects)+len(c.spares))
	}
}

func TestFilter_ContainsTakesOnlyAWholeIDOrKey(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.start("order:42", day)

	for text, want := range map[string][]string{id: {id}, "order:42": {id}, "42": nil, "order": nil, id[4:12]: nil} {
		s.wantWork("scheduled", admin.Filter{Contains: text}, want)
		equal(t, "found by a search for "+text, len(all(s, s.Search, admin.Filter{Contains: text})), 1)
	}
}

func TestFilter_ContainsTakesOnlyAWholeCaller(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	job := must(retryproof.DefineJob(s.client, "mail", deliver))
	later := retryproof.At(s.clock.Now().Add(day))

	ids := map[string][]string{}
	for _, caller := range []string{"acme", "acme/ann", "eu:acme", "ann@acme", "acme corp"} {
		ids[caller] = s.startFor(job, "", 1, later, retryproof.OncePer(retrytype.Scope{Caller: caller, Key: "k"}))
	}

	for caller, want := range ids {
		s.wantWork("scheduled", admin.Filter{Contains: caller}, want)
	}
	equal(t, "found by a search", len(all(s, s.Search, admin.Filter{Contains: "acme"})), len(ids))
}

// All items of a list share their state, and often their name, so such a word would select the whole list.
func TestFilter_ContainsIgnoresTheStateAndTheName(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	job := must(retryproof.DefineJob(s.client, "welcome", deliver))
	s.startMails(job, retryproof.StartItem[mail]{Input: mail{To: "Reset your password"}})
	s.startMails(job, retryproof.StartItem[mail]{Input: mail{To: "Welcome! Your gift is waiting"}})

	for _, word := range []string{"waiting", "welcome"} {
		equal(t, "items with "+word, len(s.work(s.Admin, "waiting", admin.Filter{Contains: word})), 1)
		equal(t, "found by a search for "+word, len(all(s, s.Search, admin.Filter{Contains: word})), 2)
	}
}

func TestFilter_ContainsTakesOnlyWholeWordsOfADeadLetter(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	ids := s.deadLetters(retryproof.Event{Body: []byte(`{"to":"tenant-1"}`)}, retryproof.Event{Body: []byte(`{"to":"tenant-12"}`)})
	_, key, _ := strings.Cut(ids[0], "/")

	for text, want := range map[string]int{"tenant-1": 1, "tenant": 0, ids[0]: 1, key: 1, key[:len(key)-1]: 0} {
		equal(t, "letters with "+text, len(all(s, s.DeadLetters, admin.Filter{Contains: text})), want)
	}
	equal(t, "the search finds a part", s.shows("search?contains=enant-12", "Dead letter<"), true)
}

func TestFilter_CallerSelectsExactlyThatCallersWork(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	job := must(retryproof.DefineJob(s.client, "mail", deliver))
	later := retryproof.At(s.clock.Now().Add(day))
	keyed := func(caller, key string) retryproof.StartOption {
		return retryproof.OncePer(retrytype.Scope{Caller: caller, Key: retrytype.Key(key)})
	}

	own := slices.Concat(
		s.startFor(job, "tenant-1", 5, later),
		s.startFor(job, "", 1, later, keyed("tenant-1", "a")),
		s.startFor(job, "staff", 1, later, keyed("tenant-1", "b")),
		s.startFor(job, "", 2, later, retryproof.ForTenant("tenant-1")),
	)
	s.startFor(job, "tenant-12", 3, later)
	s.startFor(job, "Tenant-1", 1, later)
	s.startFor(job, "", 1, later)
	s.startFor(job, "tenant-1", 1, later, keyed("tenant-2", "caused by tenant-1"))

	// A job's tenant may be a batch or a group that several callers share, so its caller takes precedence.
	anns := s.startFor(job, "ann", 1, later, retryproof.ForTenant("tenant-1"))
	s.wantWork("scheduled", admin.Filter{Caller: "ann"}, anns)

	for _, limit := range []int{1, 2, 7, 50} {
		s.wantWork("scheduled", admin.Filter{Caller: "tenant-1", Limit: limit}, own)
		s.wantWork("", admin.Filter{Caller: "tenant-1", Name: "mail", Limit: limit}, own)
	}
	s.wantWork("scheduled", admin.Filter{Caller: "tenant-1", Name: "pay"}, nil)
	s.wantWork("failed", admin.Filter{Caller: "tenant-1"}, nil)
	s.wantWork("scheduled", admin.Filter{Caller: "tenant"}, nil)
	equal(t, "the confirmation", s.shows("work?state=scheduled&caller=tenant-1", `data-covers="9 items: 9 of “tenant-1”"`), true)
	equal(t, "nothing matches", s.shows("work?state=scheduled&caller=tenant", `id="nothing"`), true)
}

func TestFilter_CallerFindsItsWorkOnTheFirstPageOfABacklog(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("the backlog is large; set -short=false")
	}
	s := newShop(t)
	job := must(retryproof.DefineJob(s.client, "mail", deliver))
	later := retryproof.At(s.clock.Now().Add(day))
	var large []string
	for range 52 {
		large = append(large, s.startFor(job, "large", 100, later)...)
	}
	small := s.startFor(job, "small", 30, retryproof.At(s.clock.Now().Add(2*day)))

	page := must(s.Work(t.Context(), "scheduled", admin.Filter{Caller: "small"}))
	equal(t, "items on the first page", len(page.Items), len(small))
	s.wantWork("scheduled", admin.Filter{Caller: "small"}, small)

	// With a text that matches nothing, the page reads more of the caller's records than the index may supply.
	s.wantWork("scheduled", admin.Filter{Caller: "large", Limit: 500}, large)
	last := slices.Max(large)
	s.wantWork("scheduled", admin.Filter{Caller: "large", Contains: last}, []string{last})
}

func TestFilter_CallerAppliesToEveryList(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts(saga.Completed) // for Ann
	for _, caller := range []string{"ann", "anne"} {
		id := s.unknown(caller, "k")
		must(s.RecordConflict(t.Context(), retrytype.ID(id), "audit", "charged twice"))
		s.submit(s.tool(), resolution("VOID", "", id), admin.Queued)

		publish := func(ctx context.Context, tx store.DB) error { return s.client.Publish(ctx, tx, retryproof.Event{}) }
		equal(t, "Publish", s.client.Transact(retryproof.OnBehalfOf(t.Context(), caller), publish), nil)
	}
	s.clock.Advance(time.Second)
	s.deadLetters(retryproof.Event{})
	sagas := func(ctx context.Context, f admin.Filter) (admin.Page[admin.Saga], error) {
		return s.Sagas(ctx, "any", f)
	}

	for caller, want := range map[string][5]int{"ann": {1, 1, 1, 1, 1}, "anne": {1, 1, 1, 1, 0}, "an": {}} {
		f := admin.Filter{Caller: caller}
		got := [5]int{
			len(all(s, s.Unknown, f)), len(all(s, s.Conflicts, f)), len(all(s, s.DeadLetters, f)),
			len(all(s, s.Actions, f)), len(all(s, sagas, f)),
		}
		equal(t, "items of "+caller, got, want)
	}
}
