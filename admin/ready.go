package admin

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// ready is the probe behind [Admin.ReadyHandler]. It returns an error if this release is unsafe to run,
// or if the database does not accept a write within 2 seconds. A conflict with another writer passes.
func (a *Admin) ready(ctx context.Context) error {
	err := a.service.Manifest.Ready(ctx)
	if errors.Is(err, retryproof.ErrUnsafeRelease) {
		return err
	}
	if err != nil {
		return retrytype.Reject(retrytype.CodeUnavailable, "the database is not writable", err)
	}
	return nil
}

// ReadyHandler is a readiness check. It responds with 200 if the database accepts a write within 2
// seconds, or has another writer, and with 503 otherwise. It ignores the broker and providers: requests
// are safe without them, and their outage would mark every replica as unready at the same time.
// It also responds with 503 after [retryproof.ErrUnsafeRelease].
//
// It needs no authorization, because it reveals no details and checks the database at most once per second.
func (a *Admin) ReadyHandler() http.Handler { return &readiness{admin: a} }

type readiness struct {
	admin *Admin

	mu  sync.Mutex
	at  time.Time
	err error
}

func (p *readiness) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")

	// The result is shared, so one client's disconnect must not cancel the probe.
	if err := p.check(context.WithoutCancel(r.Context())); err != nil {
		idempotency.ProblemOf(err).Write(w)
		return
	}
	writeJSON(w, map[string]string{"status": "ready"})
}

// check returns the result of the readiness probe. It reuses a result that is less than a second old.
func (p *readiness) check(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.admin.now().Sub(p.at).Abs() >= time.Second {
		p.err = p.admin.ready(ctx)
		p.at = p.admin.now()
	}
	return p.err
}
