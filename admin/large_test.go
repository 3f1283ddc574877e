package admin_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"html"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	largeRows = 60
	largeSize = 200_000 // together, the rows are more than one page
)

// countedConsole returns another replica's console, and what that reads.
func (s *shop) countedConsole() (http.Handler, *countingDB) {
	db := &countingDB{Store: s.db.Store}
	client := must(retryproof.New(db, retryproof.Config{Service: "shop", Clock: s.clock, Logger: slog.New(slog.DiscardHandler)}))
	return must(admin.New(client).Handler(withPages())), db
}

// wantShortPages checks that a list of the large rows stops early, and that its pages have every row once.
func wantShortPages(t *testing.T, h http.Handler, list string) {
	t.Helper()
	listed := map[string]bool{}
	for after := ""; ; {
		var page admin.Page[struct{ ID string }]
		equal(t, "decode", json.Unmarshal(send(h, "GET /"+list+"&after="+after, "").Body.Bytes(), &page), nil)
		equal(t, list+" stops early", len(page.Items)*largeSize <= 8<<20, true)
		for _, item := range page.Items {
			equal(t, item.ID+" is listed twice", listed[item.ID], false)
			listed[item.ID] = true
		}
		if after = page.Next; after == "" {
			break
		}
	}
	equal(t, list+": rows on all pages", len(listed), largeRows)
}

// pressAll submits the button that acts on all items of a list.
func pressAll(t *testing.T, h http.Handler, page string, kind admin.Kind) {
	t.Helper()
	form := url.Values{"all": {string(kind)}, "reason": {"r"}}
	for _, m := range regexp.MustCompile(`name="(all-[a-z]+)" value="([^"]+)"`).FindAllStringSubmatch(page, -1) {
		form.Add(m[1], html.UnescapeString(m[2]))
	}
	equal(t, "status", post(h, "actions", form.Encode()).Code, http.StatusSeeOther)
}

func TestDeadLetters_LargeOnesStopThePageButNotTheButton(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it stores over 10 MB; set -short=false")
	}
	for _, stopsAt := range []string{"outbox", "inbox"} {
		s := newShop(t)
		events := make([]retryproof.Event, largeRows)
		for i := range events {
			events[i].Body = make([]byte, largeSize)
		}
		if stopsAt == "inbox" {
			s.deadLetters(events...)
		} else {
			audit := must(s.client.Topic("audit", &apptest.Sender{Err: apptest.ErrPermanent}))
			equal(t, "Publish", audit.Publish(t.Context(), s.db, events...), nil)
			for range events {
				s.step("relay:audit")
			}
		}
		h, db := s.countedConsole()
		wantShortPages(t, h, "dead-letters.json?limit=500")

		db.bytes.Store(0)
		w := send(h, "GET /dead-letters?limit=2", "")
		wantPage(t, w, 200, `id="extent"`, `rel="next"`)
		equal(t, "reads every body", db.bytes.Load() > largeRows*largeSize/2, false)

		pressAll(t, h, w.Body.String(), admin.Discard)
		equal(t, "dead letters left", len(all(s, s.DeadLetters, admin.Filter{})), 0)
	}
}

func TestWork_LargeInputsStopThePageButNotTheButton(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it stores over 10 MB; set -short=false")
	}
	s := newShop(t)
	for i := range largeRows {
		equal(t, "Start", s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			later := retryproof.At(s.clock.Now().Add(day))
			return apptest.ErrOf(s.pay.Start(ctx, tx, scope("ann", strconv.Itoa(i)), strings.Repeat("x", largeSize), later))
		}), nil)
	}
	h, db := s.countedConsole()
	wantShortPages(t, h, "work.json?state=scheduled&limit=500")

	db.bytes.Store(0)
	wantPage(t, send(h, "GET /work?limit=2", ""), 200, "xxxxx")
	page := send(h, "GET /work?state=scheduled&limit=2", "").Body.String()
	equal(t, "reads every input", db.bytes.Load() > largeRows*largeSize/2, false)

	pressAll(t, s.console(), page, admin.Cancel)
	equal(t, "work left", len(s.work(s.Admin, "scheduled", admin.Filter{})), 0)
}

func TestLists_ReadFewLargeResults(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it stores over 10 MB; set -short=false")
	}
	s := newShop(t, func(_ *retryproof.Config, op *operation) {
		op.Commit = func(context.Context, store.DB, string, charge) (string, error) {
			return strings.Repeat("x", 2*largeSize), nil
		}
	})
	s.callErr = nil
	for i := range largeRows {
		must(s.do("ann", strconv.Itoa(i)))
	}

	h, db := s.countedConsole()
	for _, list := range []string{"work.json?state=finished&limit=2", "search.json?caller=ann", "search.json?key=none"} {
		db.bytes.Store(0)
		wantPage(t, send(h, "GET /"+list, ""), 200, `"next"`)
		equal(t, list+" reads every result", db.bytes.Load() >= largeRows*2*largeSize, false)
	}
}

func TestWork_ListsALargeSavedReply(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(_ *retryproof.Config, op *operation) {
		op.Reference = nil
		op.Call = func(context.Context, string, string) (charge, error) {
			return charge{strings.Repeat("x", largeSize)}, nil
		}
	})
	s.commitErr = errTimeout
	s.unknown("ann", "k")

	h, _ := s.countedConsole()
	equal(t, "reply saved", listPage(t, h, "unknown", "", "").Items[0].ReplySaved, true)
}

func TestRequest_DeeplyNestedInputIsNotIndented(t *testing.T) { // not parallel: it counts the process's allocations
	s := newShop(t)
	op := must(retryproof.Define(s.client, "import", retryproof.Operation[store.DB, any, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, any) (int, error) { return 0, errTimeout },
	}))
	console := must(s.Handler(withPages()))

	// The console shows up to 16 KiB of an input.
	for name, c := range map[string]struct{ input, shown string }{
		"ordinary": {`[[1]]`, "[\n  [\n    1\n  ]\n]"},
		"deep":     {strings.Repeat("[", 8000) + strings.Repeat("]", 8000), "[[[]]]"},
		"wide":     {strings.Repeat("[", 127) + strings.Repeat("1,", 8000) + "1" + strings.Repeat("]", 127), "[[[1,1,"},
	} {
		var input any
		equal(t, "decode", json.Unmarshal([]byte(c.input), &input), nil)
		equal(t, "code", codeOf(op.Do(t.Context(), scope("ann", name), input)), retrytype.CodeUnknown)

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		page := send(console, "GET /request?id="+string(op.ID(scope("ann", name))), "", "Accept", "text/html")
		runtime.ReadMemStats(&after)

		wantPage(t, page, http.StatusOK, c.shown)
		if megabytes := (after.TotalAlloc - before.TotalAlloc) >> 20; megabytes > 40 {
			t.Errorf("%s: the page allocated %d MiB, want at most 40", name, megabytes)
		}
	}
}

func TestWork_CursorFromTheFutureStartsNow(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.callErr = nil
	must(s.do("ann", "k"))

	queries := func(f admin.Filter) int64 {
		db := &apptest.FaultyDB{Store: s.db.Store, T: t}
		client := must(retryproof.New(db, retryproof.Config{Service: "shop", Clock: s.clock}))
		equal(t, "items", len(must(admin.New(client).Work(t.Context(), "finished", f)).Items), 1)
		return db.Lists.Load()
	}
	for _, year := range []string{"2200", "9999"} {
		forged := base64.RawURLEncoding.EncodeToString([]byte(`{"t":"` + year + `-01-01T00:00:00Z"}`))
		equal(t, "queries from "+year, queries(admin.Filter{After: forged}), queries(admin.Filter{}))
	}
}
