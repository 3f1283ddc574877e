package admin

import (
	"fmt"
	"log/slog"

	"github.com/retryproof/retryproof/retrytype"
)

// These types have no methods, so that printing them does not recurse.
type (
	redactedRequest Request
	redactedSaga    Saga
)

func (r Request) redacted() redactedRequest {
	r.Key = retrytype.Key(r.Key.Redacted())
	r.Summary = ""
	return redactedRequest(r)
}

// Format implements fmt.Formatter. It prints a digest in place of the key.
func (r Request) Format(f fmt.State, verb rune) {
	_, _ = fmt.Fprintf(f, fmt.FormatString(f, verb), r.redacted())
}

// LogValue implements slog.LogValuer. It logs a digest in place of the key.
//
// JSON keeps the key, because operators need it. slog's JSON handler therefore shows the key of a
// Request or [Saga] inside a slice or a struct of your own. Log the value itself, or its [Page].
func (r Request) LogValue() slog.Value {
	// The outer Saga field hides that of the embedded request, so that the saga's key is redacted too.
	logged := struct {
		redactedRequest
		Saga any `json:"saga,omitempty"`
	}{redactedRequest: r.redacted()}

	if r.Saga != nil {
		logged.redactedRequest.Saga = nil
		logged.Saga = r.Saga.redacted()
	}
	return slog.AnyValue(logged)
}

func (s Saga) redacted() redactedSaga {
	s.Key = retrytype.Key(s.Key.Redacted())
	return redactedSaga(s)
}

// Format implements fmt.Formatter. It prints a digest in place of the key.
func (s Saga) Format(f fmt.State, verb rune) {
	_, _ = fmt.Fprintf(f, fmt.FormatString(f, verb), s.redacted())
}

// LogValue is like [Request.LogValue].
func (s Saga) LogValue() slog.Value { return slog.AnyValue(s.redacted()) }

// LogValue implements slog.LogValuer, so that the items' keys are redacted.
func (p Page[T]) LogValue() slog.Value {
	items := make([]any, len(p.Items))
	for i, item := range p.Items {
		items[i] = slog.AnyValue(item).Resolve().Any()
	}
	return slog.GroupValue(slog.Any("items", items), slog.String("next", p.Next))
}
