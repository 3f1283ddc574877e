package admin_test

import (
	"context"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

const calmVerdict = "No action needed."

// overdueRow matches the age of a queue's oldest item, which the page of a newer one omits.
var overdueRow = regexp.MustCompile(`^Work has been due for [^.]*\. `)

// rowsOf returns the rows about one queue on the overview, by their status.
func rowsOf(t *testing.T, a *admin.Admin, title string) map[string]admin.Item {
	t.Helper()
	var overview struct {
		Attention, Waits []struct{ Items []admin.Item }
	}
	console := must(a.Handler(admin.Config{Authorize: as("olga", nil)}))
	equal(t, "decode", json.Unmarshal(send(console, "GET /overview.json", "").Body.Bytes(), &overview), nil)

	rows := map[string]admin.Item{}
	for _, section := range append(overview.Attention, overview.Waits...) {
		for _, item := range section.Items {
			if item.Title == title {
				rows[item.Status] = item
			}
		}
	}
	return rows
}

// failFor starts 20 jobs that return err, and runs their queue for some minutes.
func (s *shop) failFor(minutes int, err error) *mailJob {
	job := must(retryproof.DefineJob(s.client, "mail", func(context.Context, mail) error { return err }))
	s.startFor(job, "ann", 20)
	for range 2*minutes + 1 {
		s.clock.Advance(30 * time.Second)
		s.step("manifest")
		s.step("recover:mail")
	}
	return job
}

func TestWait_OverviewAndWorkNameTheSameCause(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		setUp         func(*shop) *mailJob
		want          []string
		elsewhere     []string // in a process that runs no work, if that differs
		calm, needsUs bool
	}{
		"nothing": {calm: true, setUp: func(s *shop) *mailJob { return s.failFor(0, nil) }},
		"paused": {want: []string{"Paused"}, needsUs: true, setUp: func(s *shop) *mailJob {
			job := s.failFor(0, nil)
			s.submit(s.Admin, command(admin.Pause, "operation/mail"), admin.Done)
			return job
		}},
		"not running": {want: []string{"Not running"}, needsUs: true, setUp: func(s *shop) *mailJob {
			job := s.failFor(0, nil)
			s.clock.Advance(time.Hour)
			return job
		}},
		"start of an outage": {want: []string{"Errors", "Overdue"}, setUp: func(s *shop) *mailJob { return s.failFor(1, errTimeout) }},
		"outage": {
			want: []string{"Failing", "Overdue"}, elsewhere: []string{"Errors", "Overdue"}, needsUs: true,
			setUp: func(s *shop) *mailJob { return s.failFor(6, errTimeout) },
		},
		"paused in an outage": {
			want: []string{"Paused", "Failing", "Overdue"}, elsewhere: []string{"Paused", "Errors", "Overdue"}, needsUs: true,
			setUp: func(s *shop) *mailJob {
				job := s.failFor(6, errTimeout)
				s.submit(s.Admin, command(admin.Pause, "operation/mail"), admin.Done)
				return job
			},
		},
		"throttled": {want: []string{"Errors", "Backlog"}, setUp: func(s *shop) *mailJob {
			return s.failFor(0, retryproof.Throttled(time.Minute))
		}},
		"shared limit": {want: []string{"Limit full"}, calm: true, setUp: func(s *shop) *mailJob {
			job := s.defineLimited("mail", "model", 1)
			s.holdPlace()
			return job
		}},
		"rate": {want: []string{"Rate limit", "Backlog"}, calm: true, setUp: func(s *shop) *mailJob {
			job := must(retryproof.DefineJob(s.client, "mail", deliver, retryproof.JobConfig{Rate: 0.001}))
			s.startFor(job, "ann", 20)
			s.step("manifest")
			s.step("recover:mail")
			return job
		}},
		"backlog": {want: []string{"Backlog"}, calm: true, setUp: func(s *shop) *mailJob {
			job := s.failFor(0, nil)
			s.startFor(job, "bob", 20)
			return job
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			untried := s.startMail(c.setUp(s))

			wantCauses := func(a *admin.Admin, want []string) admin.Next {
				next, rows := must(a.Request(t.Context(), retrytype.ID(untried))).Next, rowsOf(t, a, "mail")
				equal(t, "causes on the overview", len(rows), len(want))

				rest := strings.TrimPrefix(next.Text, "It starts as soon as its turn comes.")
				for _, status := range want {
					text := overdueRow.ReplaceAllString(rows[status].Detail, "")
					equal(t, status+" in "+next.Text, text != "" && strings.Contains(rest, text), true)
					rest = strings.Replace(rest, text, "", 1)
				}
				equal(t, "further causes on the work's page", strings.TrimSpace(rest), "")
				equal(t, "calm", next.Verdict == calmVerdict, c.calm)
				return next
			}
			equal(t, "needs an operator", wantCauses(s.Admin, c.want).NeedsOperator, c.needsUs)
			if c.elsewhere == nil {
				c.elsewhere = c.want
			}
			wantCauses(s.withoutCode(), c.elsewhere)
		})
	}
}

func TestWait_OnlyScheduledWorkIsCalmInAnOutage(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.startMail(s.failFor(6, errTimeout), retryproof.At(s.clock.Now().Add(time.Hour)))

	for _, r := range s.work(s.Admin, "", admin.Filter{}) {
		equal(t, r.Stage+" work needs an operator", s.request(string(r.ID)).Next.NeedsOperator, r.Stage != "scheduled")
	}
}

func TestWait_SagaHasTheVerdictOfItsUndo(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	root := s.startUndoing("k", s.defineRefunding(retryproof.Throttled(time.Minute)))
	s.step("manifest")
	s.step("recover:checkout.refund")
	s.clock.Advance(3 * time.Minute)

	next := s.request(root).Next
	equal(t, "calm", next.Verdict == calmVerdict, false)
	equal(t, "names the cause: "+next.Text, strings.Contains(next.Text, rowsOf(t, s.Admin, "checkout")["Errors"].Detail), true)
}

// defineRefunding defines a saga whose second step is rejected, and whose refund returns refundErr.
func (s *shop) defineRefunding(refundErr error) *saga.Saga[store.DB, string] {
	call := func(name string, err error) saga.Step[store.DB, string] {
		return saga.Call(name, saga.Operation[store.DB, string, string]{
			Repeat: retryproof.Never(),
			Call:   func(context.Context, string, string) (string, error) { return name, err },
		})
	}
	charge := call("charge", nil).Undo(call("refund", refundErr))
	return must(saga.Define(s.client, "checkout", charge, call("ship", &retryproof.Failure{Code: "rejected"})))
}

// startUndoing runs such a saga until its refund is waiting, and returns the saga's ID.
func (s *shop) startUndoing(key string, checkout *saga.Saga[store.DB, string]) string {
	equal(s, "Start", s.client.Transact(s.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := checkout.Start(ctx, tx, scope("ann", key), "tea")
		return err
	}), nil)
	for _, step := range []string{"", ".charge", ".ship"} {
		s.step("recover:checkout" + step)
	}
	return string(checkout.ID(scope("ann", key)))
}
