// Package testbed provides the fake card processor for the tests.
package testbed

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync"

	"github.com/retryproof/retryproof/examples/orders"
)

// DeclinedAmount is the amount, in cents, that a [Processor] declines.
const DeclinedAmount = 4002

// Processor is a fake card processor that charges at most once per idempotency key.
type Processor struct {
	// AfterCharge, if set, runs between recording a charge and responding.
	AfterCharge func()

	charges sync.Map // charged amounts in cents, by idempotency key
}

// ServeHTTP creates a charge on POST, at most once per idempotency key, and looks one up on GET.
func (p *Processor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/charges/")
	if r.Method == http.MethodPost {
		var in orders.TopUp
		if json.NewDecoder(r.Body).Decode(&in) != nil || in.Amount == DeclinedAmount {
			w.WriteHeader(http.StatusPaymentRequired)
			return
		}

		key = r.Header.Get("Idempotency-Key")
		p.charges.LoadOrStore(key, in.Amount)
		if p.AfterCharge != nil {
			p.AfterCharge()
		}
	}

	if _, found := p.charges.Load(key); !found {
		http.NotFound(w, r)
		return
	}
	_ = json.NewEncoder(w).Encode(orders.Charge{ID: "ch_" + key})
}

// Charged returns the sum of all charges in cents.
func (p *Processor) Charged() (total int64) {
	for _, value := range p.charges.Range {
		amount, _ := value.(int64)
		total += amount
	}
	return total
}
