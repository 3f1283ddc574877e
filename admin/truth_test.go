package admin_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

func TestCancel_OfAJobSaysWhatItHasNotPrevented(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		failures int
		running  bool
		want     string
	}{
		{0, false, ""},
		{1, false, "may have taken effect"},
		{0, true, "may still take effect"},
		{2, true, "may still take effect"},
	} {
		s := newShop(t)
		var id, detail string
		cancel := func() { detail = s.submit(s.Admin, command(admin.Cancel, id), admin.Done).Detail }
		runs := 0
		id = s.startMail(must(retryproof.DefineJob(s.client, "mail", func(context.Context, mail) error {
			if runs++; runs > c.failures {
				cancel()
			}
			return errTimeout
		})))

		s.runMail(c.failures)
		if c.running {
			s.runMail(1)
		} else {
			cancel()
		}
		if !strings.HasSuffix(detail, c.want) || (detail == "") != (c.want == "") {
			t.Errorf("%+v: got the detail %q", c, detail)
		}
		equal(t, "the page says so", strings.Contains(s.request(id).Next.Text, c.want), true)
	}
}

func TestTimeline_TellsACancelFromAManualResolution(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	var running string
	running = s.startMail(must(retryproof.DefineJob(s.client, "mail", func(context.Context, mail) error {
		s.submit(s.Admin, command(admin.Cancel, running), admin.Done)
		return nil
	})))
	s.runMail(1)

	equal(t, "Start", s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := s.pay.Start(ctx, tx, scope("ann", "uncalled"), "EUR 5")
		return err
	}), nil)
	uncalled := string(s.pay.ID(scope("ann", "uncalled")))
	s.submit(s.Admin, command(admin.Cancel, uncalled), admin.Done)

	resolved := s.oldUnknown("ann", "resolved")
	s.submit(s.Admin, resolution(retrytype.StateVoid, "", resolved), admin.Done)

	for id, canceled := range map[string]bool{running: true, uncalled: true, resolved: false} {
		equal(t, "a cancel of "+id, s.shows("request?id="+id, "Cancel requested by olga"), canceled)
		equal(t, "a resolution of "+id, s.shows("request?id="+id, "Outcome recorded by olga"), !canceled)
	}
}

func TestNext_SaysThatAResumeDoesNotStartWorkPastItsDeadline(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	job := must(retryproof.DefineJob(s.client, "mail", func(context.Context, mail) error { return nil }))
	s.step("recover:mail")
	s.submit(s.Admin, command(admin.Pause, "operation/mail"), admin.Done)
	id := s.startMail(job, retryproof.GiveUpAt(s.clock.Now().Add(time.Minute)))

	const cause = "deadline has passed"
	equal(t, "before the deadline", strings.Contains(s.request(id).Next.Text, cause), false)
	s.clock.Advance(2 * time.Minute)
	equal(t, "after the deadline", strings.Contains(s.request(id).Next.Text, cause), true)

	s.submit(s.Admin, command(admin.Resume, "operation/mail"), admin.Done)
	s.runMail(1)
	equal(t, "state", s.request(id).State, retrytype.StateFailed)
}

func TestSagas_ListsEachOnceWhetherOrNotItWasPickedUp(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	wait := saga.Sleep[store.DB]("wait", func(int) time.Time { return s.clock.Now().Add(day) })
	checkout := must(saga.Define(s.client, "checkout", wait))
	for i := range 8 {
		equal(t, "Start", s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := checkout.Start(ctx, tx, scope(fmt.Sprint("buyer-", i%3), fmt.Sprint(i)), i)
			return err
		}), nil)
		if i == 3 {
			s.step("recover:checkout")
		}
	}

	for status, want := range map[string]int{"RUNNING": 8, "ANY": 8, "COMPLETED": 0} {
		list := func(ctx context.Context, f admin.Filter) (admin.Page[admin.Saga], error) {
			return s.Sagas(ctx, status, f)
		}
		ids := map[retrytype.ID]bool{}
		listed := all(s, list, admin.Filter{})
		for _, each := range listed {
			ids[each.ID] = true
		}
		equal(t, status, [2]int{len(listed), len(ids)}, [2]int{want, want})
	}
	equal(t, "unfinished work", len(s.work(s.Admin, "", admin.Filter{})), 8)
}

func TestSearch_ClaimsTheEndOnlyIfItHasReadEveryKindOfRecord(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.unknown("ann", "key-1") // with a hyphen, so that no random ID contains it
	var events []retryproof.Event
	for i := range 11 { // one more than a search shows
		events = append(events, retryproof.Event{ID: fmt.Sprint("e", i), Type: "paid", Group: "ann", Body: []byte(`{}`)})
	}
	s.deadLetters(events...)

	const claim = "reached the end"
	equal(t, "complete", s.shows("search?contains=key-1", claim), true)
	equal(t, "too many dead letters", s.shows("search?contains=ann", claim), false)
	equal(t, "by caller", s.shows("search?caller=ann", claim), false)

	broken := admin.Extension{Name: "orders", Search: func(context.Context, string) ([]admin.Item, error) { return nil, errTimeout }}
	w := send(must(s.Handler(withPages(broken))), "GET /search?contains=key-1", "")
	equal(t, "an extension has failed", strings.Contains(w.Body.String(), claim), false)
}

func TestFilter_TrimsTheCallerButNotToNothing(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.unknown("ann", "k1")
	equal(t, "padded", s.shows("work?caller=+ann+", id), true)
	equal(t, "blank", s.shows("work?caller=+", id), false)
}

func TestProblem_KeepsIDsAndDropsTheLibrarysName(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	for message, want := range map[string]string{
		"op_06r22 has been canceled":      "op_06r22 has been canceled.",
		"operation/email is not paused":   "operation/email is not paused.",
		"retryproof: the reply is absent": "</b> The reply is absent.",
	} {
		load := func(context.Context, url.Values) (any, error) {
			return nil, retrytype.Reject(retrytype.CodeInvalid, message, nil)
		}
		h := must(s.Handler(withPages(admin.Extension{Name: "orders", Load: load})))
		wantPage(t, send(h, "GET /orders", ""), http.StatusBadRequest, want)
	}
}

func TestExtension_RequestThatHadNoEffectIsLoggedAsFailed(t *testing.T) {
	t.Parallel()
	rejected := retrytype.Reject(retrytype.CodeUnavailable, "nothing was refunded", nil)
	for _, c := range []struct {
		requests bool
		err      error
		want     admin.ActionStatus
	}{
		{true, rejected, admin.Failed},
		{true, errors.New("timeout"), admin.Unconfirmed},
		{false, rejected, admin.Unconfirmed}, // it may follow other work
	} {
		s := newShop(t)
		run := func(context.Context, string, url.Values) (any, error) { return nil, c.err }
		post(must(s.Handler(withPages(admin.Extension{Name: "refund", Run: run, Requests: c.requests}))), "refund", "reason=damaged")
		equal(t, "status", all(s, s.Actions, admin.Filter{})[0].Status, c.want)
	}
}

func TestPause_RepeatedIsLoggedAsUnchanged(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.start("a", 0)
	const unchanged = `data-value="unchanged"`
	for i, kind := range []admin.Kind{admin.Pause, admin.Pause, admin.Resume, admin.Resume} {
		s.clock.Advance(time.Minute)
		action := s.submit(s.Admin, command(kind, "operation/pay"), admin.Done)
		equal(t, fmt.Sprint(kind, " is unchanged"), s.shows("queues?action="+action.ID, unchanged), i%2 == 1)
	}

	equal(t, "in the audit log", strings.Count(send(s.console(), "GET /actions", "").Body.String(), unchanged), 2)
	equal(t, "entries in the timeline", len(s.request(id).Evidence), 2)
}

func TestRedrive_SaysThatItIgnoresAPause(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	letters := s.deadLetters(retryproof.Event{ID: "a"}, retryproof.Event{ID: "b"})
	s.handleErr = nil

	const warning = "is paused, but a redrive runs its handler"
	for i, paused := range []bool{false, true} {
		if paused {
			s.submit(s.Admin, command(admin.Pause, "subscription/billing"), admin.Done)
		}
		equal(t, "the list warns", s.shows("dead-letters", warning), paused)
		equal(t, "the page warns", s.shows("request?id="+url.QueryEscape(letters[i]), warning), paused)

		detail := s.submit(s.Admin, command(admin.Redrive, letters[i]), admin.Done).Detail
		equal(t, "the action warns", strings.Contains(detail, warning), paused)
	}
	equal(t, "handled", s.handled, 2)
}

func TestForm_ExpiredSignInKeepsWhatWasTyped(t *testing.T) {
	t.Parallel()
	h := must(newShop(t).Handler(admin.Config{Authorize: as("", http.ErrNoCookie)}))
	submit := func(site string) *httptest.ResponseRecorder {
		const form = "kind=resolve&reply=%3Cb%3Ech_42&reason=ticket+9"
		return send(h, "POST /actions", form, "Content-Type", formType, "Accept", "text/html", "Sec-Fetch-Site", site)
	}

	wantPage(t, submit("same-origin"), http.StatusUnauthorized, "&lt;b&gt;ch_42", "ticket 9")
	equal(t, "a forged form is shown", strings.Contains(submit("cross-site").Body.String(), "ticket 9"), false)
}

func TestRequest_IsFoundInCapitals(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.unknown("ann", "k")
	for _, typed := range []string{id, s.request(id).ProviderKey} {
		equal(t, typed, s.shows("request?id="+strings.ToUpper(typed), `value="`+id+`"`), true)
	}
}
