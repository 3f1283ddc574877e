package admin_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
)

var stages = []string{"held", "unknown", "failed", "retrying", "running", "waiting", "scheduled", "finished"}

func withoutAbort(_ *retryproof.Config, op *operation) { op.Abort = nil }

// attempted starts an operation whose first call returns err.
func (s *shop) attempted(key string, err error) string {
	s.clock.Advance(time.Minute)
	s.callErr = err
	id := s.start(key, 0)
	s.step("recover:pay")
	return id
}

// oneOfEach returns a shop with an operation in each stage but "running", and their IDs by stage.
func oneOfEach(t *testing.T) (*shop, map[string]string) {
	t.Helper()
	s := newShop(t, withoutAbort)
	ids := map[string]string{"held": s.start("held", 0)}
	s.clock.Advance(time.Minute)
	s.submit(s.Admin, command(admin.Restored, "backup"), admin.Done)

	ids["unknown"] = s.attempted("unknown", errTimeout)
	ids["failed"] = s.attempted("failed", &retryproof.Failure{Code: "declined"})
	ids["finished"] = s.attempted("finished", nil)
	ids["retrying"] = s.attempted("retrying", retryproof.NoEffect(errTimeout))
	ids["waiting"] = s.start("waiting", 0)
	ids["scheduled"] = s.start("scheduled", day)
	return s, ids
}

func TestWork_ListsEachItemOnce(t *testing.T) {
	t.Parallel()
	s, ids := oneOfEach(t)
	h := s.console()

	for i, stage := range stages {
		listed := ""
		for _, r := range s.work(s.Admin, stage, admin.Filter{}) {
			listed += string(r.ID)
			equal(t, stage+" has a reason", r.Reason != "", i <= slices.Index(stages, "retrying"))

			for _, page := range []string{listURL(stage, ""), listURL(stage, ".json"), "request?id=" + listed, "request.json?id=" + listed} {
				w := send(h, "GET /"+page, "")
				equal(t, page, w.Code, 200)
				equal(t, page+" shows the due time of idle work", strings.Contains(w.Body.String(), "9999-12"), false)
			}
		}
		equal(t, stage, listed, ids[stage])
	}

	status := must(s.Status(t.Context()))
	equal(t, "counts", [3]int64{status.Held, status.Unknown, status.Failed}, [3]int64{1, 1, 1})
	equal(t, "oldest waiting", status.OldestWaitingAt, s.request(ids["waiting"]).NextAttemptAt)
	equal(t, "failure", s.request(ids["failed"]).LastError, "declined")
}

func TestRequest_OffersOnlyActionsThatFinishIt(t *testing.T) {
	t.Parallel()
	for stage, kinds := range map[string][]admin.Kind{
		"held":      {admin.CallAgain, admin.Resolve},
		"unknown":   {admin.CallAgain, admin.Resolve},
		"failed":    {admin.CallAgain, admin.DismissFailure},
		"retrying":  {admin.Retry, admin.Cancel},
		"waiting":   {admin.Cancel},
		"scheduled": {admin.Retry, admin.Cancel},
	} {
		for _, kind := range kinds {
			s, ids := oneOfEach(t)
			id := ids[stage]
			equal(t, "actions for "+stage, fmt.Sprint(s.request(id).Actions), fmt.Sprint(kinds))

			c := command(kind, id)
			if kind == admin.Resolve {
				c.Outcome = retrytype.StateVoid
			}
			c.Force = kind == admin.Retry && stage == "scheduled"
			action := s.submit(s.Admin, c, admin.Done)
			equal(t, "warns of a duplicate", action.Detail != "", kind == admin.CallAgain && stage != "failed")

			s.callErr = nil
			s.step("recover:pay")
			equal(t, stage+" after "+string(kind), s.request(id).Stage, "finished")
		}
	}
}

func TestSubmit_RejectsActionsThatCannotWork(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	idle, aborted := s.attempted("idle", errTimeout), s.attempted("aborted", &retryproof.Failure{})
	s.callErr = errTimeout
	ofClient := s.unknown("ann", "k")

	s.submit(s.Admin, command(admin.Retry, idle), admin.Failed)
	for _, target := range []string{aborted, ofClient, "operation/pay"} {
		s.submit(s.tool(), command(admin.CallAgain, target), admin.Failed)
	}
	equal(t, "offered", fmt.Sprint(s.request(aborted).Actions, s.request(ofClient).Actions), "[] [resolve]")
}

func TestWork_FindsIdleWorkBehindBacklog(t *testing.T) {
	t.Parallel()
	s, _ := oneOfEach(t)
	for i := range 5200 { // more than a page examines
		s.start(strconv.Itoa(i), time.Duration(i%2)*day)
	}

	for _, stage := range []string{"held", "unknown", "failed", "retrying"} {
		page := must(s.Work(t.Context(), stage, admin.Filter{}))
		equal(t, stage, len(page.Items), 1)
		equal(t, "next page", page.Next, "")
	}
	status := must(s.Status(t.Context()))
	equal(t, "counts", [3]int64{status.Held, status.Unknown, status.Failed}, [3]int64{1, 1, 1})
}

func TestWork_PagesThroughFinishedWorkNewestFirst(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(c *retryproof.Config, _ *operation) { c.Retention.Operations = 45 * day })
	s.callErr = nil
	for i := range 150 { // these come first in the index, and are not listed
		must(s.once("bob", strconv.Itoa(i)))
	}
	must(s.do("ann", "too old"))
	s.clock.Advance(8 * day)
	must(s.do("ann", "days ago"))
	must(s.once("ann", "no operation"))
	s.clock.Advance(3 * day)
	for i := range 700 { // more than one window holds
		must(s.do("ann", strconv.Itoa(i)))
		if i%7 == 0 {
			s.clock.Advance(100 * time.Millisecond)
		}
	}

	// Like a tool, this client does not know the retention.
	tool := admin.New(must(retryproof.New(s.db, retryproof.Config{Service: "shop", Clock: s.clock})))
	seen, last := map[retrytype.ID]bool{}, s.clock.Now()
	for f := (admin.Filter{}); ; {
		page := must(tool.Work(t.Context(), "finished", f))
		for _, r := range page.Items {
			equal(t, "repeated or out of order", seen[r.ID] || r.FinishedAt.After(last), false)
			seen[r.ID], last = true, r.FinishedAt
		}
		if f.After = page.Next; f.After == "" {
			break
		}
	}
	equal(t, "listed", len(seen), 701)
}

func TestHeld_OffersReleaseUnlessLossIsProven(t *testing.T) {
	t.Parallel()
	s, _ := oneOfEach(t)
	h := s.console()
	offered := func() bool {
		return strings.Contains(send(h, "GET /work?state=held", "").Body.String(), `value="nothing-lost"`)
	}

	equal(t, "offered after a restore", offered(), false)
	s.db.lineage = "1"
	equal(t, "offered on the first primary", offered(), false)
	s.db.lineage = "2"
	equal(t, "offered after a failover", offered(), true)
	equal(t, "FoundLost", unwrap.Control(s.client).Scheduler.Restore.FoundLost(t.Context(), s.clock.Now()), nil)
	equal(t, "offered after proof", offered(), false)
}

func TestRedact_WaitsWhileFailureIsListed(t *testing.T) {
	t.Parallel()
	s := newShop(t, withoutAbort, func(_ *retryproof.Config, op *operation) {
		op.Redact = func(string) string { return "no-token" }
	})
	trimmed := func(id string) bool { return strings.Contains(s.request(id).Input, "no-token") }
	repeated := s.attempted("repeated", &retryproof.Failure{Code: "declined"})
	dismissed := s.attempted("dismissed", s.callErr)
	erased := s.attempted("erased", s.callErr)

	s.submit(s.Admin, command(admin.CallAgain, repeated), admin.Done)
	equal(t, "trimmed before the second call", trimmed(repeated), false)
	s.callErr = nil
	s.clock.Advance(time.Minute)
	s.step("recover:pay")
	equal(t, "trimmed after success", trimmed(repeated), true)

	s.submit(s.tool(), command(admin.DismissFailure, dismissed), admin.Done)
	equal(t, "trimmed after dismissal", trimmed(dismissed), true)
	s.submit(s.Admin, command(admin.CallAgain, dismissed), admin.Failed)

	s.submit(s.Admin, command(admin.Erase, s.request(erased).Caller), admin.Done)
	s.submit(s.Admin, command(admin.DismissFailure, erased), admin.Done)
	equal(t, "kept while it was listed", trimmed(erased), true)
	s.submit(s.Admin, command(admin.Erase, s.request(erased).Caller), admin.Done)
	equal(t, "copies after erasure", s.copies(s.db, "no-token"), 0)
}
