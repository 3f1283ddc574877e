package admin_test

import (
	"context"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (s *shop) startMail(job *retryproof.Job[store.DB, mail], options ...retryproof.StartOption) (id string) {
	s.Helper()
	equal(s, "Start", s.client.Transact(s.Context(), func(ctx context.Context, tx store.DB) error {
		started, err := job.Start(ctx, tx, mail{To: "ann@example.com"}, options...)
		id = string(started.ID)
		return err
	}), nil)
	return id
}

// shows reports whether a page of the console contains text.
func (s *shop) shows(page, text string) bool {
	s.Helper()
	w := send(s.console(), "GET /"+page, "")
	equal(s, "status of "+page, w.Code, 200)
	return strings.Contains(w.Body.String(), text)
}

func TestJob_ShowsItsRunsAndItsEnd(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		results  []error
		deadline time.Duration
	}{
		"succeeds":          {[]error{errTimeout, nil}, day},
		"gives up":          {[]error{errTimeout, errTimeout}, day},
		"is declined":       {[]error{&retryproof.Failure{Code: "expired"}}, day},
		"expires":           {[]error{errTimeout}, 90 * time.Second},
		"expires unstarted": {nil, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, runs := newShop(t), 0
			run := func(context.Context, mail) error {
				runs++
				return c.results[runs-1]
			}
			job := must(retryproof.DefineJob(s.client, "mail", run, retryproof.JobConfig{MaxAttempts: 2}))
			id := s.startMail(job, retryproof.GiveUpAt(s.clock.Now().Add(c.deadline)))
			for range 4 {
				s.clock.Advance(time.Minute)
				s.step("recover:mail")
			}

			r := s.request(id)
			equal(t, "runs", runs, len(c.results))
			equal(t, "attempts", r.Attempts, runs)
			equal(t, "shows the end", s.shows("request?id="+id, r.FinishedAt.UTC().Format(time.RFC3339)), true)
		})
	}
}

func TestJob_ShowsOnlyAKeyThatTheApplicationGave(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	job := must(retryproof.DefineJob(s.client, "mail", deliver))

	keyless := s.request(s.startMail(job))
	equal(t, "endpoint and key", keyless.Endpoint+string(keyless.Key), "")
	unique := s.startMail(job, retryproof.OncePer(retrytype.Scope{Caller: "ann", Key: "welcome-7"}))
	equal(t, "shows the key", s.shows("request?id="+unique, "welcome-7"), true)
}

func TestJob_WithAnUnreadableInputIsMarked(t *testing.T) {
	t.Parallel()
	old := newShop(t)
	id := old.startMail(must(retryproof.DefineJob(old.client, "mail", deliver)))

	s := openShop(t, old.db.Store)
	must(retryproof.DefineJob(s.client, "mail", func(context.Context, int) error { return nil }))
	s.clock.Advance(time.Minute)
	s.step("recover:mail")

	const badge = ">Unreadable<"
	pages := []string{"overview", "work?state=retrying", "search?contains=ann", "request?id=" + id}
	for _, page := range pages {
		equal(t, "marked on "+page, s.shows(page, badge), true)
	}

	old.clock.Advance(5 * time.Minute)
	old.step("recover:mail")
	for _, page := range pages {
		equal(t, "still marked on "+page, s.shows(page, badge), false)
	}
}

func TestJob_ShowsOnlyTheHostOfAFailedRequest(t *testing.T) {
	t.Parallel()
	posted := &url.Error{Op: "Post", URL: "https://hooks.example/s3cret", Err: errTimeout}
	for name, result := range map[string]error{
		"error":   posted,
		"failure": &retryproof.Failure{Message: posted.Error() + strings.Repeat("x", 10_000) + "s3cret"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			run := func(context.Context, mail) error { return result }
			id := s.startMail(must(retryproof.DefineJob(s.client, "mail", run, retryproof.JobConfig{MaxAttempts: 1})))
			for range 2 {
				s.clock.Advance(time.Minute)
				s.step("recover:mail")
			}

			equal(t, "state", s.request(id).State, retrytype.StateFailed)
			for _, page := range []string{"request", "request.json"} {
				equal(t, "host in "+page, s.shows(page+"?id="+id, "hooks.example"), true)
				equal(t, "secret in "+page, s.shows(page+"?id="+id, "s3cret"), false)
			}
		})
	}
}
