package admin_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
)

const stoppedBadge = `data-value="stopped"`

func TestStopped_WorkIsNeitherRetryingNorHandled(t *testing.T) {
	t.Parallel()
	s := newShop(t, freely(5))
	id := s.start("a", 0)
	s.step("manifest")
	s.step("recover:pay")
	s.submit(s.Admin, command(admin.Pause, "operation/pay"), admin.Done)
	s.submit(s.Admin, command(admin.GiveUp, id), admin.Done)

	wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200, stoppedBadge, "no further call is made", "queue is paused")
	equal(t, "retrying in the list", s.shows("work", `data-value="retrying"`), false)

	s.submit(s.Admin, command(admin.Resume, "operation/pay"), admin.Done)
	s.recoverFor(2)
	wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200, stoppedBadge, "gave it up", "may have taken effect")
}

func TestStopped_IsNotAProvidersFailureWithThatCode(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.attempted("a", &retryproof.Failure{Code: "stopped", Message: "the payer has stopped the check"})
	equal(t, "shown as stopped", s.shows("request?id="+id, stoppedBadge), false)
}

func TestNext_BlamesNoErrorIfTheWorkerWasKilled(t *testing.T) {
	t.Parallel()
	s := newShop(t)

	// The worker stays in its attempt, while the console's clock moves on.
	var id, page string
	killed := openShop(t, s.db.Store)
	must(retryproof.DefineJob(s.client, "mail", deliver))
	id = killed.startMail(must(retryproof.DefineJob(killed.client, "mail", func(context.Context, mail) error {
		s.clock.Advance(20 * time.Minute)
		s.step("manifest")
		page = send(s.console(), "GET /request?id="+id, "").Body.String()
		return nil
	})))
	killed.step("recover:mail")

	equal(t, "blames an error", strings.Contains(page, "cause of the error"), false)
	equal(t, "points to the workers", strings.Contains(page, "Check its workers."), true)
	equal(t, "shows the interruption", strings.Contains(page, "Attempt 1 was interrupted"), true)
}
