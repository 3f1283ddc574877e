package payments

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"unicode"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

// resolutionBody is an operator's manual resolution of an unknown outcome.
type resolutionBody struct {
	State     retryproof.State // SUCCEEDED, FAILED or VOID
	Reference string           // the processor's charge or refund ID; required for SUCCEEDED
	Reason    string           // the operator's explanation, stored in the audit trail
}

// The size limits, in bytes, of the request body and the reason of an operator's manual resolution.
const (
	maxResolutionBody = 16 << 10
	maxReason         = 1000
)

func readResolution(r *http.Request) (resolutionBody, error) {
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxResolutionBody))
	if err != nil {
		return resolutionBody{}, retryproof.Reject(retryproof.CodeTooLarge, "the body is truncated or exceeds 16 KiB", nil)
	}
	return parseResolution(body)
}

// parseResolution parses the JSON body of an operator's manual resolution. The error lists every
// invalid member.
func parseResolution(body []byte) (resolutionBody, error) {
	var v resolutionBody
	members, err := idempotency.ObjectMembers(body)
	if err != nil {
		return v, err
	}

	var problems []string
	for _, m := range members {
		text, isText := m.Text()
		switch m.Name {
		case "state":
			v.State = retryproof.State(text)
		case "reference":
			v.Reference = text
		case "reason":
			v.Reason = text
		default:
			problems = append(problems, fmt.Sprintf("unknown member %q", m.Name))
			continue
		}
		if !isText {
			problems = append(problems, m.Name+" must be a string")
		}
	}

	if problems = append(problems, v.problems()...); len(problems) > 0 {
		return v, invalid("invalid manual resolution: " + strings.Join(problems, "; "))
	}
	return v, nil
}

func (v resolutionBody) problems() (problems []string) {
	switch {
	case !v.State.Final():
		problems = append(problems, "state must be SUCCEEDED, FAILED or VOID")
	case v.State == retryproof.StateSucceeded && v.Reference == "":
		problems = append(problems, "reference (the processor's charge or refund ID) is required when state is SUCCEEDED")
	case v.State == retryproof.StateVoid && v.Reference != "":
		problems = append(problems, "reference must be empty when state is VOID")
	}

	notASCII := func(c rune) bool { return c < ' ' || c > '~' }
	if len(v.Reference) > MaxFieldBytes || strings.ContainsFunc(v.Reference, notASCII) {
		problems = append(problems, fmt.Sprintf("reference must be at most %d visible ASCII characters", MaxFieldBytes))
	}

	control := func(c rune) bool { return unicode.IsControl(c) && c != '\n' }
	if v.Reason == "" || len(v.Reason) > maxReason || strings.ContainsFunc(v.Reason, control) {
		problems = append(problems, fmt.Sprintf("reason must be 1 to %d bytes without control characters", maxReason))
	}
	return problems
}

// operationInPath returns the ID of the refund named in the URL path, with the operation that
// handles refunds. If the path names only a payment, it returns the payment's ID and the operation
// that handles charges.
func (s *System) operationInPath(r *http.Request) (*operation, retryproof.ID, error) {
	p, err := s.reader.Payment(r.Context(), retryproof.ID(r.PathValue("id")), AnyCaller)
	if err != nil || r.PathValue("refund") == "" {
		return &s.charges, p.ID, err
	}

	refund, err := s.reader.refund(r.Context(), retryproof.ID(r.PathValue("refund")))
	if err == nil && refund.PaymentID != p.ID {
		err = errRefundNotFound
	}
	return &s.refunds, refund.ID, err
}

// resolveManually serves the endpoints with which an operator records the outcome of an UNKNOWN
// payment or refund, and returns the updated payment. If the outcome is no longer UNKNOWN, it
// changes nothing and returns 409 with the current state.
func (s *System) resolveManually(r *http.Request, operator string) (any, error) {
	v, err := readResolution(r)
	if err != nil {
		return nil, err
	}
	op, id, err := s.operationInPath(r)
	if err != nil {
		return nil, err
	}

	result := outcome{state: v.State, ref: v.Reference, code: "operator"}
	if err := op.resolve(r.Context(), id, result, asOperator+operator, v.Reason); err != nil {
		return nil, err
	}

	s.deps.Metrics.Add("retryproof_manual_resolutions_total", 1, "state", string(v.State))
	s.deps.Logger.Info("operator manually resolved the outcome of a payment or refund",
		"id", id, "state", v.State, "by", operator)
	return s.operatorView(r)
}

// recheck serves an operator's request to try again now to determine the outcome of an UNKNOWN
// payment or refund. It only schedules the attempt.
func (s *System) recheck(r *http.Request, operator string) (any, error) {
	op, id, err := s.operationInPath(r)
	if err != nil {
		return nil, err
	}
	if err := op.runner.RetryNow(r.Context(), id, asOperator+operator); err != nil {
		return nil, err
	}

	s.deps.Logger.Info("operator requested an immediate recovery attempt for an unknown outcome", "id", id, "by", operator)
	return s.operatorView(r)
}
