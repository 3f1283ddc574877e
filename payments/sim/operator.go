package sim

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/retrytype"
)

// The simulated operator resolves unknown outcomes correctly from the processor's records. An
// operation that the processor executed is resolved immediately. One without a record is resolved
// only after it has raised an alert and no request can still be in flight.

const operatorToken = "operator-alice"

func operatorOf(token string) (string, bool) { return "alice", token == operatorToken }

// quietAfter is how long a delayed request can still arrive after fault injection has stopped.
const quietAfter = 3 * time.Minute

// startOperator starts a simulated operator, who polls the console for the rest of the simulation.
// The operator resolves unknown outcomes, and work that is held after a loss of commits.
func (w *World) startOperator() {
	w.hasOperator = true
	p := w.NewProcess("operator")
	w.Go(p, w.upTo(10*time.Second), func() {
		for {
			if w.audit.anyUnknown() || w.rand.oneIn(8) { // alerted, or a routine check
				w.resolveListed(p, "unknown")
			}
			if w.audit.anyHeld() {
				w.resolveListed(p, "held")
			}
			pause := 3 * time.Second
			if w.healed {
				pause = 30 * time.Second
			}
			w.sleep(pause)
		}
	})
}

// withConsole adds the operator console to the API of a payment service.
func withConsole(s *app.App) http.Handler {
	authorize := func(r *http.Request) (string, error) {
		if bearer(r.Header) != operatorToken {
			return "", nil
		}
		return "operator alice", nil
	}

	var console http.Handler // built on first use, because most runs have no operator
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/admin/") {
			s.Handler().ServeHTTP(w, r)
			return
		}
		if console == nil {
			var err error
			console, err = s.Console(admin.Config{Authorize: authorize})
			must(err)
		}
		console.ServeHTTP(w, r)
	})
}

// askConsole sends the operator's request and returns the items of the response, if there is one.
func askConsole[T any](w *World, p *Process, request Message) []T {
	request.Token = operatorToken
	r, ok := w.exchange(p, request, 10*time.Second)

	var page admin.Page[T]
	if !ok || r.Status != http.StatusOK || json.Unmarshal(r.Body, &page) != nil {
		return nil
	}
	return page.Items
}

// resolveListed has the operator p fetch the console's list with the given name, "unknown" or
// "held". The operator resolves each UNKNOWN entry whose outcome the processor's records show, and
// the results are counted.
func (w *World) resolveListed(p *Process, name string) {
	list := Message{Label: "operator list", Method: http.MethodGet, Path: "/admin/work.json?limit=500&state=" + name}
	for _, o := range askConsole[admin.Request](w, p, list) {
		if o.State != retrytype.StateUnknown {
			continue
		}
		state, reference := w.resolution(string(o.ID))
		if state == "" {
			continue
		}

		command := admin.Command{
			Kind:    admin.Resolve,
			Targets: []string{string(o.ID)},
			Outcome: state,
			Reason:  "checked in the processor's dashboard",
		}
		if reference != "" {
			command.Reply = []byte(strconv.Quote(reference))
		}

		// After a conflict, the service accepts "no effect" only if the operator forces it, having
		// checked at the processor.
		t := w.audit.byID[string(o.ID)]
		if t != nil && t.has(engine.EvidenceConflict) && reference == "" {
			command.Force = true
		}
		body, err := json.Marshal(command)
		must(err)

		request := Message{Label: "operator resolution", Path: "/admin/actions.json", Body: body}
		for _, action := range askConsole[admin.Action](w, p, request) {
			switch {
			case action.Status == admin.Done:
				w.counts.Resolutions++
			case action.Status != admin.Failed: // it is still queued
			case t != nil && t.state.Final():
				w.counts.LateResolutions++
			default:
				w.counts.RejectedResolutions++
			}
		}
	}
}

// resolution returns the state and reference that the payment processor's records justify for an
// unknown outcome. The state is empty if the operator cannot decide yet.
func (w *World) resolution(id string) (_ retrytype.State, reference string) {
	for _, r := range w.core.Refunds() {
		switch {
		case localID(r.Reference) != id:
		case r.Status == "succeeded":
			return retrytype.StateSucceeded, r.ID
		case r.Status == "failed":
			return retrytype.StateFailed, r.ID
		default:
			return "", ""
		}
	}
	for _, c := range w.core.Charges() {
		if localID(c.Reference) == id {
			return retrytype.StateSucceeded, c.Intent
		}
	}

	t := w.audit.byID[id]
	// The processor has no record. That proves a failure only once faults have stopped and no
	// delayed request can still arrive. The operator also waits for the service's alert.
	if !w.healed || w.now < w.healedAt+quietAfter || !w.audit.unprovable(t) || !t.alerted() {
		return "", ""
	}
	return oneOf(w.rand, retrytype.StateFailed, retrytype.StateVoid), ""
}
