package admin_test

import (
	"html"
	"net/http"
	"net/url"
	"regexp"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
)

var shownField = regexp.MustCompile(`name="shown" value="([^"]+)"`)

// openForm loads a page. The returned function submits the page's form with the given fields, and
// returns the status.
func (s *shop) openForm(page string) func(fields string) int {
	s.Helper()
	console := s.console()
	var shown string
	if match := shownField.FindStringSubmatch(send(console, "GET /"+page, "").Body.String()); match != nil {
		shown = html.UnescapeString(match[1])
	}

	return func(fields string) int {
		form := fields + "&reason=checked&shown=" + url.QueryEscape(shown)
		return send(console, "POST /actions", form, "Content-Type", formType, "Sec-Fetch-Site", "same-origin").Code
	}
}

func TestConfirmation_IsRejectedAfterAnotherOperatorsCall(t *testing.T) {
	t.Parallel()
	for _, decision := range []string{"kind=call-again", "kind=resolve&outcome=VOID", "kind=resolve&outcome=FAILED"} {
		for _, page := range []string{"work?state=unknown", "request?id="} {
			s := newShop(t)
			id := s.attempted("k", errTimeout)
			if page == "request?id=" {
				page += id
			}
			s.clock.Advance(5 * time.Minute)
			first, second := s.openForm(page), s.openForm(page)

			// The first operator's call times out too, so the payment looks as it did before.
			s.clock.Advance(time.Second)
			equal(t, "first operator", first("kind=call-again&target="+id), http.StatusSeeOther)
			s.clock.Advance(time.Minute)
			s.step("recover:pay")
			equal(t, "calls", s.calls, 2)
			s.clock.Advance(5 * time.Minute)

			equal(t, decision+" on the stale page", second(decision+"&target="+id), http.StatusBadRequest)
			s.step("recover:pay")
			equal(t, "calls", s.calls, 2)
			equal(t, "state", s.request(id).State, retrytype.StateUnknown)

			equal(t, decision+" after a reload", s.openForm(page)(decision+"&target="+id), http.StatusSeeOther)
			equal(t, "its status", all(s, s.Actions, admin.Filter{})[0].Status, admin.Done)
		}
	}
}

func TestConfirmation_IsRejectedAfterAnotherOperatorsCancel(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	canceled, waiting := s.start("a", day), s.start("b", day)
	s.runCheckouts(saga.Running)
	checkout := string(must(s.Sagas(t.Context(), "any", admin.Filter{})).Items[0].ID)

	for _, id := range []string{canceled, checkout} {
		first, second := s.openForm("request?id="+id), s.openForm("request?id="+id)
		equal(t, "first operator", first("kind=cancel&target="+id), http.StatusSeeOther)
		equal(t, "second operator", second("kind=cancel&target="+id), http.StatusBadRequest)
	}

	list := s.openForm("work?state=scheduled")
	equal(t, "a stale selection", list("kind=cancel&target="+waiting+"&target="+canceled), http.StatusBadRequest)
	equal(t, "its other target", s.request(waiting).State, retrytype.StateScheduled)
	equal(t, "actions in the audit log", len(all(s, s.Actions, admin.Filter{})), 2)

	// A script may repeat its command after a lost response.
	s.submit(s.Admin, command(admin.Cancel, canceled), admin.Done)
}

func TestConfirmation_NothingLostCoversNoLaterFailover(t *testing.T) {
	t.Parallel()
	const statement = "kind=nothing-lost&target=all"
	s := newShop(t)
	s.db.lineage = "1"
	id := s.start("k", 0)
	s.step("admin")

	s.clock.Advance(time.Second)
	s.db.lineage = "2"
	s.step("recover:pay")
	s.clock.Advance(time.Minute)
	stale := s.openForm("work?state=held")

	s.clock.Advance(time.Minute)
	s.db.lineage = "3"
	equal(t, "on the stale page", stale(statement), http.StatusBadRequest)
	equal(t, "held", s.request(id).Held, true)

	s.clock.Advance(time.Minute)
	equal(t, "after a reload", s.openForm("work?state=held")(statement), http.StatusSeeOther)
	equal(t, "held", s.request(id).Held, false)
}
