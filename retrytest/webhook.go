package retrytest

import (
	"net/http"
	"slices"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// unknownOperations returns the operations whose call has ended without an outcome.
func (r *replica) unknownOperations() (records []engine.Record) {
	c := r.control

	// After an error the replica is not idle either, so the next round reads them again.
	_ = engine.EachUnresolved(r.ctx, c.DB, c.Name, "", scheduler.Cursor{}, func(rec *engine.Record, _ scheduler.Cursor) bool {
		if rec.State == engine.Unknown {
			records = append(records, *rec)
		}
		return true
	})
	return records
}

// waits reports whether an operation has returned a WaitError, and has not finished since.
func (r *replica) waits() bool {
	return slices.ContainsFunc(r.unknownOperations(), func(rec engine.Record) bool { return !rec.WaitUntil.IsZero() })
}

// sendWebhooks delivers Case.Webhook for each operation that has been UNKNOWN in this or an earlier
// round, and then runs the background tasks. It includes operations that have finished since, so the
// application also receives late and duplicate webhooks.
func (s *scenario) sendWebhooks() {
	if s.Webhook == nil {
		return
	}

	for _, rec := range s.current.unknownOperations() {
		key := rec.ProviderKey()
		if !slices.Contains(s.announced, key) {
			s.announced = append(s.announced, key)
		}
	}

	for _, key := range s.announced {
		if request := s.Webhook(key); request != nil {
			s.current.receiveWebhook(request)
		}
	}
	s.current.runTasks("")
}

func (r *replica) receiveWebhook(request *http.Request) {
	if r.crashed() {
		return
	}
	body, err := readBody(request.Body)
	r.world.fail(err)

	r.note("webhook " + request.Method + " " + request.URL.Path)
	webhook := &intent{request: request, body: body}
	if recorder := webhook.serve(r); recorder != nil {
		r.note("response " + response{recorder.Code, recorder.Body.String()}.String())
	}
}
