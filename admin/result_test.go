package admin_test

import (
	"context"
	"net/http"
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

func TestForm_RejectedSelectionDoesNotOfferAll(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	letters := s.deadLetters(retryproof.Event{}, retryproof.Event{}, retryproof.Event{})
	s.submit(s.Admin, command(admin.Discard, letters[0]), admin.Done) // by another operator

	form := url.Values{"kind": {"discard"}, "target": letters[:1], "reason": {"spam"}, "from": {"dead-letters"}}
	page := post(s.console(), "actions", form.Encode())
	wantPage(t, page, http.StatusBadRequest, `id="problem"`, `id="narrowed"`)
	equal(t, "offers all", strings.Contains(page.Body.String(), `name="all`), false)
}

func TestForm_RejectedForAllCoversNoLaterArrival(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	seen, arrived := []string{s.start("a", 0), s.start("b", 0)}, s.start("c", 0)

	// The queue is not paused.
	form := url.Values{"all": {"cancel"}, "all-cancel": seen, "reason": {"spam"}, "from": {"work?state=waiting"}}
	page := post(s.console(), "actions", form.Encode())
	wantPage(t, page, http.StatusBadRequest, `name="all-cancel" value="`+seen[0], `name="all-cancel" value="`+seen[1])
	equal(t, "covers the new job", strings.Contains(page.Body.String(), `name="all-cancel" value="`+arrived), false)
}

func TestForm_RejectedReasonStaysOutOfTheQueuesForm(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.start("a", day)
	s.submit(s.Admin, command(admin.Pause, "operation/pay"), admin.Done)

	form := url.Values{"kind": {"retry"}, "target": {id}, "reason": {"urgent"}, "from": {"request?id=" + id}}
	page := post(s.console(), "actions", form.Encode())
	equal(t, "status", page.Code, http.StatusBadRequest)
	equal(t, "forms with the reason", strings.Count(page.Body.String(), `value="urgent"`), 1)
}

func TestForm_ExplainsAMistypedReplyWithoutGoTypes(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.unknown("ann", "k")

	for reply, want := range map[string]string{`{"id": 42}`: "double quotes", `"ch_1"`: "braces", `{"ref": "a"}`: "no field"} {
		action := s.submit(s.Admin, resolution("SUCCEEDED", reply, id), admin.Failed)
		raw := strings.Contains(action.Detail, "json:") || strings.Contains(action.Detail, "admin_test.")
		if raw || !strings.Contains(action.Detail, want) {
			t.Errorf("%s: got %q, want a plain message with %q", reply, action.Detail, want)
		}
	}
}

func TestCommand_LeadsToItsTotals(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	letters := s.deadLetters(retryproof.Event{}, retryproof.Event{}, retryproof.Event{}, retryproof.Event{})
	s.submit(s.Admin, command(admin.Discard, letters[0]), admin.Done)
	submit := func(h http.Handler, kind string, targets []string) string {
		form := url.Values{"kind": {kind}, "target": targets, "reason": {"ticket 7"}, "from": {"dead-letters"}}
		return post(h, "actions", form.Encode()).Header().Get("Location")
	}

	result := submit(s.console(), "discard", letters[:2])
	wantPage(t, send(s.console(), "GET /"+result, ""), 200, "1 done, 1 failed, 0 queued", `id="failures"`)
	failures := send(s.console(), "GET /"+result+"&status=failed", "").Body.String()
	equal(t, "lists the failure", strings.Count(failures, letters[0]), 1)
	equal(t, "lists the success", strings.Contains(failures, letters[1]), false)

	s.handleErr = nil
	tool := must(s.tool().Handler(admin.Config{Authorize: as("olga", nil)}))
	result = submit(tool, "redrive", letters[2:])
	wantPage(t, send(tool, "GET /"+result, ""), 200, "0 done, 0 failed, 2 queued")
	for range 2 {
		s.clock.Advance(time.Minute)
		s.step("admin")
	}
	wantPage(t, send(tool, "GET /"+result, ""), 200, "2 done, 0 failed, 0 queued")

	equal(t, "another command", send(tool, "GET /actions?command=act_1", "").Code, http.StatusNotFound)
	equal(t, "another status", send(tool, "GET /actions?status=lost", "").Code, http.StatusBadRequest)
}

func TestRequest_DelayAfterRunAgainIsNotBlamedOnWorkers(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	var failure error = &retryproof.Failure{Code: "bounced"}
	id := s.startMail(must(retryproof.DefineJob(s.client, "mail", func(context.Context, mail) error { return failure })))
	s.step("recover:mail")

	s.clock.Advance(3 * time.Hour)
	failure = nil
	s.submit(s.Admin, command(admin.CallAgain, id), admin.Done)
	s.step("recover:mail")

	r := s.request(id)
	equal(t, "state", r.State, retrytype.StateSucceeded)
	equal(t, "names the operator: "+r.Delay, strings.Contains(r.Delay, "operator"), true)
	equal(t, "blames a worker: "+r.Delay, strings.Contains(r.Delay, "worker"), false)
}

func TestRequest_NamesWhatHoldsAWaitingJob(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		jobs             int
		rate             float64
		limited, backlog bool
	}{
		"nothing":    {jobs: 2},
		"rate limit": {jobs: 3, rate: 0.001, limited: true},
		"backlog":    {jobs: 40, backlog: true},
	} {
		s := newShop(t)
		job := must(retryproof.DefineJob(s.client, "mail", deliver, retryproof.JobConfig{Rate: c.rate}))
		s.step("manifest")
		s.startFor(job, "ann", c.jobs)
		if c.rate > 0 {
			s.step("recover:mail")
		}

		waiting := s.work(s.Admin, "waiting", admin.Filter{})[0]
		text := s.request(string(waiting.ID)).Next.Text
		equal(t, name+": names the rate limit in "+text, strings.Contains(text, "rate limit"), c.limited)
		equal(t, name+": names the backlog in "+text, strings.Contains(text, "40 items due"), c.backlog)
	}
}

func TestSaga_ShowsTheRealStateOfEachUndo(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	call := func(name string, err error) saga.Step[store.DB, string] {
		return saga.Call(name, saga.Operation[store.DB, string, string]{
			Repeat: retryproof.Never(),
			Call:   func(context.Context, string, string) (string, error) { return name, err },
		})
	}
	rejected := &retryproof.Failure{Code: "rejected"}
	checkout := must(saga.Define(s.client, "checkout",
		call("reserve", nil).Undo(call("release", nil)), call("charge", nil).Undo(call("refund", rejected)), call("ship", rejected)))
	equal(t, "Start", s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := checkout.Start(ctx, tx, scope("ann", "k"), "tea")
		return err
	}), nil)
	for _, step := range []string{"", ".reserve", ".charge", ".ship", ".refund", ".release"} {
		s.step("recover:checkout" + step)
	}
	root := string(checkout.ID(scope("ann", "k")))
	undo := func(name string) admin.SagaStep {
		for _, step := range s.request(root).Saga.Steps {
			if step.Name == name {
				return step
			}
		}
		panic(name)
	}
	refund := string(undo("refund").ID)
	equal(t, "owed", undo("refund").Owed, true)

	s.submit(s.Admin, command(admin.CallAgain, refund), admin.Done)
	equal(t, "the later undo, while the first is called again", undo("release").State, retrytype.StateSucceeded)

	s.step("recover:checkout.refund")
	must(s.RecordConflict(t.Context(), retrytype.ID(refund), "bank", "the statement lists a refund"))
	equal(t, "warned of a second refund", s.shows("request?id="+refund, "conflict and may have taken effect"), true)
	equal(t, "the conflict is shown", s.shows("request?id="+refund, "the statement lists a refund"), true)

	s.submit(s.Admin, command(admin.DismissFailure, refund), admin.Done)
	equal(t, "settled", undo("refund").SettledByHand && !undo("refund").Owed, true)
	for _, id := range []string{root, refund} {
		equal(t, "shown as settled", s.shows("request?id="+id, ">Settled by hand<"), true)
		equal(t, "shown as failed", s.shows("request?id="+id, `data-value="UNDO_FAILED"`), false)
	}
}
