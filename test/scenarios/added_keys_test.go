package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
)

// These tests run two releases side by side, of which only one sends the key to the provider.

func TestRepeat_StricterRuleOutlastsARollback(t *testing.T) {
	t.Parallel()
	keyed := unknownMail(t, retryproof.Within(time.Hour))
	keyless := apptest.NewMailer(keyed.Replica(), func(op *apptest.MailOperation) { op.Abort = nil })

	// The operator has accepted no duplicate, so the work returns to their list.
	keyed.Submit(admin.CallAgain, admin.Done)
	keyless.After(time.Second, 0, retrytype.StateUnknown)
	keyed.After(time.Minute, 1, retrytype.StateUnknown)

	unknown, err := admin.New(keyed.Client).Unknown(t.Context(), admin.Filter{})
	keyed.Must(err)
	apptest.Equal(t, "unknown outcomes", len(unknown.Items), 1)
}

func TestCallAgain_MakesItsCallAfterADeployToNever(t *testing.T) {
	t.Parallel()
	for _, attempted := range []bool{false, true} {
		keyed := unknownMail(t, retryproof.Within(time.Hour))
		keyless := apptest.NewMailer(keyed.Replica(), func(op *apptest.MailOperation) { op.Abort = nil })
		keyless.Clock.Advance(5 * time.Minute)
		if attempted {
			keyless.After(0, 0, retrytype.StateUnknown)
		}

		keyless.Submit(admin.CallAgain, admin.Done)
		keyless.After(time.Second, 1, retrytype.StateSucceeded)
	}
}

func TestRecovery_DoesNotRepeatACallThatLackedTheKey(t *testing.T) {
	t.Parallel()
	const lag = 5 * time.Minute
	keyed := newSearchable(t, retryproof.Within(23*time.Hour), lag)
	keyed.Must(keyed.Start("ann"))
	keyed.After(0, 1, retrytype.StateUnknown)

	// The first call never arrived, so a settled search allows the other release to call.
	keyless := apptest.NewMailer(keyed.Replica(), func(op *apptest.MailOperation) {
		op.Abort = nil
		declareLag(op, lag)
		op.Lookup = func(context.Context, string, string) (string, error) { return "", retryproof.ErrNotAtProvider }
	})
	keyless.Send = func() error { return apptest.ErrBoom }
	for turn := 0; turn < 100 && keyless.Calls == 0; turn++ {
		keyless.Clock.Advance(10 * time.Second)
		_, _ = keyless.Step("recover:mail")
	}
	keyless.After(0, 1, retrytype.StateUnknown)

	// That call has arrived. The provider cannot match it by key, and its search does not show it yet.
	keyed.runFor(lag, 1, retrytype.StateUnknown)
	keyed.searchErr = nil
	keyed.runFor(lag, 1, retrytype.StateSucceeded)
}
