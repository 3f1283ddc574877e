package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
)

// defineHook defines a job that fails for the input "bounce", and otherwise succeeds.
func defineHook(t *testing.T, config retryproof.JobConfig) *hookJob {
	h := &hookJob{App: apptest.NewApp(t)}
	h.job, h.err = retryproof.DefineJob(h.Client, "hook", func(_ context.Context, in string) error {
		if in == "bounce" {
			return errBounced
		}
		return nil
	}, config)
	return h
}

func (h *hookJob) auditEntries(id retrytype.ID) int {
	trail, err := engine.ListEvidence(h.Context(), h.Database, id)
	h.Must(err)
	return len(trail)
}

func TestJobRetention_ShortensOnlySuccessesAndCancels(t *testing.T) {
	t.Parallel()
	h := defineHook(t, retryproof.JobConfig{Retention: time.Hour})
	ids := map[string]retrytype.ID{}
	for _, in := range []string{"sent", "bounce", "canceled", "canceled without the code"} {
		ids[in] = h.startOne(t.Context(), in).ID
	}
	h.Must(h.cancelAndCommit(ids["canceled"]))
	cancelAsOperator(h.Replica(), ids["canceled without the code"])
	h.Drain()

	for _, expired := range []bool{false, true} {
		h.Clock.Advance(40 * time.Minute)
		h.Drain()
		for in, id := range ids {
			_, err := h.job.Get(t.Context(), id)
			apptest.Equal(t, in+" is deleted", errors.Is(err, retryproof.ErrNotFound), expired && in != "bounce")
			apptest.Equal(t, in+" has an audit entry", h.auditEntries(id) > 0, !expired && strings.HasPrefix(in, "canceled"))
		}
	}

	log, err := admin.New(h.Client).Actions(t.Context(), admin.Filter{})
	h.Must(err)
	apptest.Equal(t, "operator actions", len(log.Items), 1)
}

func TestJobRetention_NeverFreesAKeyEarly(t *testing.T) {
	t.Parallel()
	once := retryproof.OncePer(apptest.Scope)
	for _, tombstones := range []time.Duration{0, time.Hour} {
		h := defineHook(t, retryproof.JobConfig{Retention: time.Hour, TombstoneRetention: tombstones})
		h.startOne(t.Context(), "ann", once)
		h.Drain()

		for _, want := range []bool{true, tombstones == 0} {
			h.Clock.Advance(3 * apptest.Month)
			h.Drain()
			apptest.Equal(t, "key is used", h.startOne(t.Context(), "ann", once).Duplicate, want)
		}
	}
}

func TestJobRetention_OutlastsTheAttemptOfACanceledJob(t *testing.T) {
	t.Parallel()
	h := &hookJob{App: apptest.NewApp(t)}
	var id retrytype.ID
	h.job, h.err = retryproof.DefineJob(h.Client, "hook", func(context.Context, string) error {
		apptest.Equal(t, "Cancel", h.cancelAndCommit(id), nil)
		h.Clock.Advance(4 * time.Second)
		apptest.Equal(t, "prune", apptest.ErrOf(h.Step("prune")), nil)
		return apptest.ErrBoom
	}, retryproof.JobConfig{Retention: time.Second})
	h.Must(h.err)

	id = h.startOne(t.Context(), "ann").ID
	h.WantStep("recover:hook", 1)
	h.wantCanceled(id)
}

func TestJobRetention_MustFitInTheClients(t *testing.T) {
	t.Parallel()
	for _, retention := range []time.Duration{-1, 4 * apptest.Month} {
		h := defineHook(t, retryproof.JobConfig{Retention: retention})
		h.WantInvalid(h.err, "JobConfig.Retention")
	}
}

// The list of finished work is read from the index of expiry times, whose start the short-lived jobs fill.
func TestJobRetention_HidesNoOtherFinishedWork(t *testing.T) {
	t.Parallel()
	h := defineHook(t, retryproof.JobConfig{Retention: time.Hour})
	daily := &hookJob{App: h.App}
	work := func(context.Context, string) error { return nil }
	daily.job, h.err = retryproof.DefineJob(h.Client, "daily", work, retryproof.JobConfig{Retention: 24 * time.Hour})
	h.Must(h.err)
	daily.startOne(t.Context(), "ann")
	for range engine.ScanPage {
		h.startOne(t.Context(), "ann")
	}
	h.DrainFor(2 * time.Second)

	page, err := admin.New(h.Replica().Client).Work(t.Context(), "finished", admin.Filter{Name: "daily"})
	h.Must(err)
	apptest.Equal(t, "listed", len(page.Items), 1)
}

func TestJob_RetryLeavesNoAuditEntry(t *testing.T) {
	t.Parallel()
	for _, result := range []error{nil, errBounced} {
		h := startHook(t, apptest.ErrBoom)
		keyless := h.startOne(t.Context(), "bob").ID
		h.Drain()

		h.err = result
		apptest.Idle(time.Minute, h.App)
		apptest.Equal(t, "runs", h.runs, 4)
		apptest.Equal(t, "audit entries", h.auditEntries(keyless)+h.auditEntries(h.job.ID(apptest.Scope)), 0)
	}
}
