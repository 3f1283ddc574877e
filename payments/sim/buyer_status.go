package sim

import (
	"bytes"
	"net/http"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
)

// derivedID returns the payment ID that the service derives from a caller and an idempotency key. A
// client can compute it even if it never received a response.
func derivedID(caller, key string) retrytype.ID {
	scope := retrytype.Scope{Endpoint: "payments", Caller: caller, Key: retrytype.Key(key)}
	return payments.PaymentID(scope)
}

// resolveKey builds the request that queries the status of an idempotency key. The server voids the
// key if it has no record of it, so that a delayed request with that key can never run.
func resolveKey(b *Buyer, i *Intent, key string) Message {
	return Message{Label: i.Name + " status", Path: "/payments/resolve", Token: b.Name, Key: key}
}

// getPayment builds a GET request for the payment that belongs to an idempotency key. Unlike
// resolveKey's request, it does not void an unused key.
func getPayment(b *Buyer, i *Intent, key string) Message {
	return Message{
		Label:  i.Name + " get",
		Method: http.MethodGet,
		Path:   "/payments/" + string(derivedID(b.Name, key)),
		Token:  b.Name,
	}
}

// checkStatus queries the status of the idempotency key of attempt number try. It records a final
// result, or switches to a new key if the old one is unused or void.
func (b *Buyer) checkStatus(i *Intent, try int) {
	b.w.counts.StatusChecks++
	b.applyStatus(i, b.StatusRequest(b, i, b.KeyOf(i, try)))
}

// applyStatus sends a status request for order i and acts on the response. It records a final
// result, or switches to a new idempotency key if the old one is unknown or void.
func (b *Buyer) applyStatus(i *Intent, request Message) {
	r, ok := b.send(request)
	switch {
	case !ok || i.Done != "":
	case r.Status == http.StatusNotFound:
		i.renew()
	case r.Status == http.StatusOK:
		text, _ := r.payment()
		switch text.State {
		case "VOID":
			i.replaceVoidedKey()
		case "SUCCEEDED", "FAILED":
			i.Done, i.PaymentID = text.State, text.ID
		}
	}
}

// hasCode reports whether r is a 409 with the given error code.
func hasCode(r Reply, code retrytype.Code) bool {
	return r.Status == http.StatusConflict && bytes.Contains(r.Body, []byte(`"code":"`+string(code)+`"`))
}
