package scenarios

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// outageDuringCall returns a top-up whose reply is its only evidence, and whose database goes down
// during the call.
func outageDuringCall(t *testing.T) (u *apptest.TopUp, down *atomic.Bool) {
	t.Helper()
	app := apptest.NewApp(t, apptest.SystemClock)
	u = apptest.NewTopUp(app, apptest.NeverRepeat, func(op *apptest.TopUpOperation) { op.Lookup = nil })

	down = new(atomic.Bool)
	u.Database.Intercept = func(_ string, call func() error) error {
		if down.Load() {
			return store.Unavailable(apptest.ErrBoom)
		}
		return call()
	}
	u.Call = func() error {
		down.Store(true)
		return nil
	}
	return u, down
}

func wantReplyNamed(u *apptest.TopUp) {
	u.Helper()
	u.WantLog(fmt.Sprintf("id=%s outcome=SUCCEEDED reference=ch_1", u.ID))
}

// synctest also fails these tests if the writer's goroutine remains.
func TestUnstoredReply_IsStoredWithoutRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u, down := outageDuringCall(t)
		u.WantUnknown(u.Do())
		wantReplyNamed(u)

		u.Pass(2 * time.Second)
		down.Store(false)
		u.Pass(2 * time.Second)
		u.WantBalance("ann", 10)
		u.WantSucceeded(1)
	})
}

func TestUnstoredReply_WriterRestsAfterLongOutageUntilNextRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u, down := outageDuringCall(t)
		u.WantUnknown(u.Do())
		u.Pass(2 * time.Hour)
		down.Store(false)
		u.Pass(time.Minute)
		u.WantBalance("ann", 0)

		u.WantUnknown(u.Do())
		u.Pass(time.Second)
		u.WantSucceeded(1)
	})
}

func TestUnstoredReply_IsNamedByShutdownThatDropsIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		u, _ := outageDuringCall(t)
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- u.Client.Run(ctx) }()
		synctest.Wait()

		u.WantUnknown(u.Do())
		stop()
		u.Must(<-stopped)
		wantReplyNamed(u)
	})
}

func TestUnstoredReply_TooManyStopNewCalls(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Database.Intercept = func(name string, call func() error) error {
		if name == "operation.transition" {
			return store.Unavailable(apptest.ErrBoom)
		}
		return call()
	}

	for i := range 1010 {
		_, _ = m.Op.Do(t.Context(), retrytype.Scope{Key: retrytype.Key(fmt.Sprint(i))}, "ann")
	}
	apptest.Equal(t, "calls", m.Calls, 1000)
}
