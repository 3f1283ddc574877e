package sim

import (
	"bytes"
	"net/http"

	"github.com/retryproof/retryproof"
)

// derivedID returns the payment ID for a key. Clients can compute it without a response.
func derivedID(caller, key string) retryproof.ID {
	return retryproof.DeriveScoped("pay", paymentScope(caller, key))
}

func paymentScope(caller, key string) retryproof.Scope {
	return retryproof.Scope{Endpoint: "payments", Caller: caller, Key: retryproof.Key(key)}
}

// resolveKey requests the status of a key. The server voids the key if it has no record of it.
func resolveKey(b *Buyer, i *Intent, key string) Message {
	return Message{Label: i.Name + " status", Path: "/payments/resolve", Token: b.Name, Key: key}
}

// getPayment reads the key's payment. Unlike resolveKey, it leaves an unused key usable.
func getPayment(b *Buyer, i *Intent, key string) Message {
	return Message{
		Label:  i.Name + " get",
		Method: http.MethodGet,
		Path:   "/payments/" + string(derivedID(b.Name, key)),
		Token:  b.Name,
	}
}

// checkStatus checks the status of an attempt's key and acts on the response.
func (b *Buyer) checkStatus(w *World, p *Process, i *Intent, try int) {
	w.counts.StatusChecks++
	b.applyStatus(w, p, i, b.StatusRequest(b, i, b.KeyOf(i, try)))
}

func (b *Buyer) applyStatus(w *World, p *Process, i *Intent, request Message) {
	r, ok := w.Exchange(p, request, b.Timeout)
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
func hasCode(r Reply, code retryproof.Code) bool {
	return r.Status == http.StatusConflict && bytes.Contains(r.Body, []byte(`"code":"`+string(code)+`"`))
}
