package admin_test

import (
	"context"
	"fmt"
	"html"
	"log/slog"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

// flakyMail defines a job that fails with an error that quotes the address, until failures is used up.
func (s *shop) flakyMail(failures *int) *retryproof.Job[store.DB, mail] {
	run := func(_ context.Context, m mail) error {
		if *failures == 0 {
			return nil
		}
		*failures--
		return fmt.Errorf("mailbox of %s is busy", m.To)
	}
	return must(retryproof.DefineJob(s.client, "mail", run, retryproof.JobConfig{MaxAttempts: 5}))
}

// runMail runs the job's queue every five minutes, starting now.
func (s *shop) runMail(times int) {
	for range times {
		s.step("recover:mail")
		s.clock.Advance(5 * time.Minute)
	}
}

func failedAttempts(r admin.Request) (failed []bool) {
	for _, e := range r.Evidence {
		if e.Kind == "attempt" {
			failed = append(failed, e.Failed)
		}
	}
	return failed
}

func TestRequest_KeepsAttemptsWithoutTheirErrors(t *testing.T) {
	t.Parallel()
	s, failures := newShop(t), 4
	id := s.startMail(s.flakyMail(&failures))
	s.runMail(2)
	equal(t, "errors while it is retried", s.copies(s.db, "is busy"), 2)

	s.runMail(3)
	equal(t, "attempts", fmt.Sprint(failedAttempts(s.request(id))), "[true true true true false]")
	equal(t, "errors after the success", s.copies(s.db, "is busy"), 0)
}

func TestRequest_KeepsAttemptsFromBeforeAnOperatorsCall(t *testing.T) {
	t.Parallel()
	s, failures := newShop(t), 6
	id := s.startMail(s.flakyMail(&failures))
	s.runMail(6)
	s.submit(s.Admin, command(admin.CallAgain, id), admin.Done)
	s.runMail(1)
	equal(t, "the old attempts count as failing", must(s.Status(t.Context())).LongRetrying, 0)

	s.runMail(1)
	equal(t, "attempts", len(failedAttempts(s.request(id))), 7)
}

func TestRequest_FirstSuccessStoresNoAttempts(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.callErr = nil
	must(s.do("ann", "request"))
	s.attempted("started", nil)
	s.startMail(s.flakyMail(new(int)))
	s.runMail(1)

	equal(t, "finished", len(s.work(s.Admin, "finished", admin.Filter{})), 3)
	equal(t, "stored attempts", s.copies(s.db, `"at"`), 0)
}

func TestRequest_ExplainsWhyWorkWasLate(t *testing.T) {
	t.Parallel()
	const late = 20 * time.Minute
	for _, c := range []struct {
		want     string
		failures int
		delay    time.Duration // of the start
		wait     func(*shop)
	}{
		{want: "It succeeded after 20 min. It was retried for 20 min.", failures: 4, wait: func(s *shop) { s.runMail(4) }},
		{want: "It was scheduled for 20 min after its creation.", delay: late, wait: func(s *shop) { s.clock.Advance(late) }},
		{want: "It was due for 20 min before its first attempt.", wait: func(s *shop) { s.clock.Advance(late) }},
		{want: "Queue paused by olga", wait: func(s *shop) {
			s.submit(s.Admin, command(admin.Pause, "operation/mail"), admin.Done)
			s.submit(s.Admin, command(admin.Pause, "operation/pay"), admin.Done)
			s.clock.Advance(15 * time.Minute)
			s.submit(s.Admin, command(admin.Resume, "operation/mail"), admin.Done)
			s.clock.Advance(5 * time.Minute)
		}},
	} {
		s := newShop(t)
		id := s.startMail(s.flakyMail(&c.failures), retryproof.At(s.clock.Now().Add(c.delay)))
		c.wait(s)
		s.runMail(1)
		wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200, "No further attempt follows.", c.want)
	}
}

func TestRequest_DoesNotTakeDoubtForASlowAttempt(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.unknown("ann", "k")
	s.clock.Advance(3 * time.Hour)
	s.submit(s.Admin, resolution("SUCCEEDED", `{"id": "ch_1"}`, id), admin.Done)
	equal(t, "delay", s.request(id).Delay, "It succeeded after 3 h. Its outcome was not known for 3 h.")
}

func TestNext_NeedsAnOperatorOnlyIfTheServiceHasStopped(t *testing.T) {
	t.Parallel()
	s, ids := oneOfEach(t)
	s.step("manifest")
	for stage, id := range ids {
		want := stage == "held" || stage == "unknown" || stage == "failed"
		equal(t, stage+": "+s.request(id).Next.Text, s.request(id).Next.NeedsOperator, want)
	}

	s.submit(s.Admin, command(admin.Pause, "operation/pay"), admin.Done)
	equal(t, "paused", s.request(ids["waiting"]).Next.NeedsOperator, true)
}

func TestNext_DoesNotDenyTheCallThatItAnnounces(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(_ *retryproof.Config, op *operation) { op.Repeat = retryproof.Within(day) })
	s.step("manifest")
	id := s.unknown("ann", "k")
	s.clock.Advance(3 * time.Minute)

	r := s.request(id)
	equal(t, "an operator can call again", r.CannotCallAgain == "", false)
	equal(t, "needs an operator", r.Next.NeedsOperator, false)
	equal(t, "announces the call", s.shows("request?id="+id, "will repeat the call"), true)
	equal(t, "denies the call", s.shows("request?id="+id, html.EscapeString(r.CannotCallAgain)), false)
}

func TestWork_ListsAllStagesInOrderOfUrgency(t *testing.T) {
	t.Parallel()
	s, _ := oneOfEach(t)
	var listed []string
	for _, r := range s.work(s.Admin, "", admin.Filter{}) {
		listed = append(listed, r.Stage)
	}
	equal(t, "stages", strings.Join(listed, " "), "unknown held failed retrying waiting scheduled finished")
}

func TestFilter_ThatDoesNotExistIsAnError(t *testing.T) {
	t.Parallel()
	h := newShop(t).console()
	for _, list := range []string{
		"work?state=stuck", "work?name=pya", "work?name=operation/pya", "work?stage=failed", "work?status=RUNNING",
		"work?state=sagas&status=LATE", "work?state=sagas&name=pay", "work?state=failed&state=held",
		"dead-letters?name=pay", "conflicts?name=billing", "actions?name=pya", "search?q=ann",
		"work?caller=acme;eu", "work?caller=100%", "dead-letters?caller=5%off", // malformed
	} {
		page, query, _ := strings.Cut(list, "?")
		wantPage(t, send(h, "GET /"+page+"?contains=typed&"+query, ""), 400, `id="problem"`, `value="typed"`)
		wantPage(t, send(h, "GET /"+page+".json?"+query, ""), 400, `"code":"invalid`)
	}
	for _, list := range []string{"work?name=pay", "work?name=billing", "dead-letters?name=billing", "conflicts?name=pay"} {
		wantPage(t, send(h, "GET /"+list, ""), 200, `id="nothing"`)
	}
}

func TestForm_ComesBackWithWhatWasTyped(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.unknown("ann", "k")
	form := url.Values{
		"from": {"request?id=" + id}, "target": {id}, "kind": {"resolve"}, "outcome": {"SUCCEEDED"}, "reason": {"ticket 9"},
	}

	// The first reply is no JSON, and the second fails only when the action runs.
	for _, reply := range []string{"ch_42", "[42]"} {
		form.Set("reply", reply)
		wantPage(t, post(s.console(), "actions", form.Encode()), 400, `id="problem"`, reply+"</textarea>", `value="ticket 9"`)
	}

	form.Set("reply", `{"id": "ch_42"}`)
	next := post(s.console(), "actions", form.Encode()).Header().Get("Location")
	wantPage(t, send(s.console(), "GET /"+next, ""), 200, `id="submitted"`, "It has succeeded.")
}

func TestViewer_SeesNoFormsAndGetsAPage(t *testing.T) {
	t.Parallel()
	s, ids := oneOfEach(t)
	letter := s.deadLetters(retryproof.Event{})[0]
	must(s.RecordConflict(t.Context(), "op_lost", "audit", "no record"))
	viewer := must(s.Handler(admin.Config{Authorize: readOnly}))

	for _, page := range []string{
		"work?state=held", "work?state=unknown", "conflicts", "dead-letters", "queues", "search",
		"request?id=" + ids["unknown"], "request?id=" + ids["waiting"], "request?id=" + url.QueryEscape(letter),
	} {
		equal(t, "an operator's forms on "+page, s.shows(page, `name="reason"`), true)
		w := send(viewer, "GET /"+page, "")
		equal(t, "a viewer's forms on "+page, w.Code == 200 && !strings.Contains(w.Body.String(), `name="reason"`), true)
	}

	wantPage(t, post(viewer, "actions", eraseForm+"+for+ticket+9&from=search"), 403, `id="problem"`, "r for ticket 9")
	w := send(viewer, "POST /actions.json", eraseJSON, "Content-Type", jsonType)
	equal(t, "error for a script", w.Header().Get("Content-Type"), "application/problem+json")
}

var queueRow = regexp.MustCompile(`data-queue="([^"]+)"`)

func TestSaga_IsOneQueue(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts(saga.Running, saga.UndoFailed)
	s.step("manifest")

	for _, a := range []*admin.Admin{s.Admin, s.tool()} {
		var rows []string
		page := send(must(a.Handler(withPages())), "GET /queues", "").Body.String()
		for _, match := range queueRow.FindAllStringSubmatch(page, -1) {
			rows = append(rows, match[1])
		}
		rows = slices.DeleteFunc(rows, func(id string) bool { return !strings.Contains(id, "checkout") })
		equal(t, "rows", strings.Join(rows, " "), "group/checkout")
	}

	failed := s.work(s.Admin, "failed", admin.Filter{Name: "group/checkout"})
	equal(t, "the failed step", failed[0].Operation, "checkout.refund")
	equal(t, "its saga needs an operator", s.request(string(failed[0].SagaID)).Next.NeedsOperator, true)

	must(s.Submit(t.Context(), command(admin.Pause, "group/checkout")))
	equal(t, "every step is paused", s.shows("queues", ">Paused<"), true)
	running := must(s.Sagas(t.Context(), "running", admin.Filter{})).Items[0]
	equal(t, "the paused saga needs an operator", s.request(string(running.ID)).Next.NeedsOperator, true)
}

func TestDeadLetter_IsFoundByTheIDInTheLog(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	s := newShop(t, func(c *retryproof.Config, _ *operation) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	audit := must(s.client.Topic("audit", &apptest.Sender{Err: retrytype.Reject(retrytype.CodePermanent, "too large", nil)}))
	equal(t, "Publish", audit.Publish(t.Context(), s.db, retryproof.Event{ID: "entry 7"}), nil)
	s.step("relay:audit")
	s.deadLetters(retryproof.Event{ID: "order 7/a"})

	logged := regexp.MustCompile(`dead-lettered.* id=(\S+)`).FindAllStringSubmatch(log.String(), -1)
	equal(t, "log lines", len(logged), 2)
	s.handleErr = nil
	for _, match := range logged {
		id := match[1]
		equal(t, "shown", s.request(id).DeadLetter.ID, id)
		equal(t, "found", s.shows("search?contains="+url.QueryEscape(id), "request?id="+url.QueryEscape(id)), true)
		s.submit(s.Admin, command(admin.Redrive, id), admin.Done)
	}
}

func TestNext_FoldsAttemptsAndAnnouncesWhenAnOperatorIsNeeded(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(_ *retryproof.Config, op *operation) {
		op.Repeat = retryproof.Within(day)
		op.Lookup = func(context.Context, string, string) (charge, error) { return charge{}, retryproof.ErrNotAtProvider }
	})
	id := s.unknown("ann", "k")
	recoverAfter := func(d time.Duration) {
		s.clock.Advance(d)
		s.step("manifest")
		s.step("recover:pay")
	}
	recoverAfter(3 * time.Minute)
	recoverAfter(3 * time.Minute)
	wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200, "1 earlier recovery attempt", "needs an operator in 9 min")

	recoverAfter(9*time.Minute - time.Second)
	equal(t, "needs an operator before", s.request(id).Next.NeedsOperator, false)
	recoverAfter(time.Second)
	equal(t, "needs an operator then", s.request(id).Next.NeedsOperator, true)
}
