package sim

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/payments/psp/emulator"
)

// The simulated operator resolves unknown outcomes correctly from the processor's records. An
// operation that the processor executed is resolved immediately. One without a record is resolved
// only after it has raised an alert and no request can still be in flight.

const operatorToken = "operator-alice"

func operatorOf(token string) (string, bool) { return "alice", token == operatorToken }

// quietAfter is how long a delayed request can still arrive after fault injection has stopped.
const quietAfter = 3 * time.Minute

func (w *World) startOperator() {
	w.hasOperator = true
	p := w.NewProcess("operator")
	w.Go(p, w.upTo(10*time.Second), func() {
		for {
			if w.audit.anyUnknown() || w.rand.IntN(8) == 0 { // alerted, or a routine check
				w.resolveUnknown(p)
			}
			pause := 3 * time.Second
			if w.healed {
				pause = 30 * time.Second
			}
			w.sleep(pause)
		}
	})
}

// unknownItem is an operation with an unknown outcome, as listed by GET /operator/unknown.
type unknownItem struct {
	ID        string           `json:"id"`
	PaymentID string           `json:"payment_id"`
	Kind      string           `json:"kind"`
	State     retryproof.State `json:"state"`
}

func (w *World) resolveUnknown(p *Process) {
	request := Message{Label: "operator list", Method: http.MethodGet, Path: "/operator/unknown", Token: operatorToken}
	r, ok := w.Exchange(p, request, 10*time.Second)
	var list struct {
		Unknown []unknownItem `json:"unknown"`
	}
	if !ok || r.Status != http.StatusOK || json.Unmarshal(r.Body, &list) != nil {
		return
	}

	for _, o := range list.Unknown {
		if o.State != retryproof.StateUnknown {
			continue
		}
		path := "/operator/payments/" + o.PaymentID
		if o.Kind == "refund" {
			path += "/refunds/" + o.ID
		}
		v, decided := w.resolution(o)
		if !decided {
			continue
		}

		body, err := json.Marshal(v)
		must(err)
		request := Message{Label: "operator resolution", Path: path + "/resolution", Token: operatorToken, Body: body}
		r, ok := w.Exchange(p, request, 10*time.Second)
		if ok && r.Status == http.StatusConflict {
			w.counts.LateResolutions++
		}
	}
}

// resolutionJSON is the request body of a manual resolution.
type resolutionJSON struct {
	State     retryproof.State `json:"state"`
	Reference string           `json:"reference,omitempty"`
	Reason    string           `json:"reason"`
}

// resolution returns the manual resolution that the payment processor's records justify for an
// unknown outcome, or false if the operator cannot decide yet.
func (w *World) resolution(o unknownItem) (resolutionJSON, bool) {
	if o.Kind == "refund" {
		all := w.core.Refunds()
		if at := slices.IndexFunc(all, func(r emulator.RefundRecord) bool { return localID(r.Reference) == o.ID }); at >= 0 {
			switch all[at].Status {
			case "succeeded":
				return resolutionJSON{retryproof.StateSucceeded, all[at].ID, "succeeded in the processor's dashboard"}, true
			case "failed":
				return resolutionJSON{retryproof.StateFailed, all[at].ID, "failed in the processor's dashboard"}, true
			}
			return resolutionJSON{}, false
		}
	} else {
		all := w.core.Charges()
		if at := slices.IndexFunc(all, func(c emulator.ChargeRecord) bool { return localID(c.Reference) == o.ID }); at >= 0 {
			return resolutionJSON{retryproof.StateSucceeded, all[at].Intent, "succeeded in the processor's dashboard"}, true
		}
	}

	t := w.audit.byID[o.ID]
	if !w.healed || w.now < w.healedAt+quietAfter || !w.audit.unprovable(t) || !t.has(engine.EvidenceAlert) {
		return resolutionJSON{}, false
	}
	state := retryproof.StateVoid
	if w.rand.IntN(2) == 0 {
		state = retryproof.StateFailed
	}
	return resolutionJSON{State: state, Reason: "no record in the processor's dashboard"}, true
}
