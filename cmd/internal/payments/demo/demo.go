// Package demo lets a visitor break each hop of one payment. It wraps the API, the database, the
// queue and the providers, injects the faults that the payment's request has named, and counts what
// passes through. The service itself runs unchanged, and only its demo mode uses this package.
package demo

import (
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/retrytype"
)

// The rows of the hop table that the wrappers affect.
const (
	hopBalancer  = "load balancer"
	hopAPI       = "payment API"
	hopProcessor = "card processor"
	hopRecovery  = "recovery"
	hopWebhook   = "webhook"
	hopLedger    = "ledger"
	hopRelay     = "outbox relay"
	hopQueue     = "queue"
	hopWorker    = "worker"
	hopPush      = "push provider"
)

// orderGuard can be broken like a hop, but has no row in the hop table.
const orderGuard = "order guard"

// maxPayments is the number of recent payments whose faults and counts are kept.
const maxPayments = 1000

// Injector holds the faults and counts of recent payments, in memory. The zero value is ready to use.
type Injector struct {
	mu       sync.Mutex
	payments map[retrytype.ID]*payment
	order    []retrytype.ID // oldest first
}

// payment is the injector's record of one payment. A nil payment has no faults and counts nothing.
type payment struct {
	broken []string // the hops that its first request has named
	began  time.Time

	mu        sync.Mutex
	injected  map[string]bool
	counts    map[string]map[string]int64
	webhookID string
}

// track returns the demo's record of a payment, and creates it on the payment's first request. broken
// lists the components (hops) that should fail for it, and is ignored on later requests. The oldest
// record is dropped once there are maxPayments.
func (in *Injector) track(id retrytype.ID, broken []string) *payment {
	in.mu.Lock()
	defer in.mu.Unlock()
	if p := in.payments[id]; p != nil {
		return p
	}

	if in.payments == nil {
		in.payments = map[retrytype.ID]*payment{}
	}
	if len(in.order) == maxPayments {
		delete(in.payments, in.order[0])
		in.order = in.order[1:]
	}

	p := &payment{
		broken:   broken,
		began:    time.Now(),
		injected: map[string]bool{},
		counts:   map[string]map[string]int64{},
	}
	in.payments[id] = p
	in.order = append(in.order, id)
	return p
}

// find returns the payment with the given ID, which may have the installation's prefix, or nil.
func (in *Injector) find(id string) *payment {
	if _, inside, ok := retrytype.CutInstallation(id); ok {
		id = inside
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	return in.payments[retrytype.ID(id)]
}

func (p *payment) breaks(hop string) bool { return p != nil && slices.Contains(p.broken, hop) }

// SkipsOrderGuard reports whether the payment's first request has asked to run without the guard of one
// live payment per order. It implements payments.Deps.SkipOrderGuard.
func (in *Injector) SkipsOrderGuard(id retrytype.ID) bool {
	return in.find(string(id)).breaks(orderGuard)
}

// inject reports whether the caller should now inject the fault of a hop. Each fault occurs once.
func (p *payment) inject(hop string) bool {
	if !p.breaks(hop) {
		return false
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	first := !p.injected[hop]
	p.injected[hop] = true
	return first
}

// count increments a counter that the demo shows for one component (hop) of the payment. A nil
// payment, one that the demo does not track, counts nothing.
func (p *payment) count(hop, counter string) {
	if p == nil {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.counts[hop] == nil {
		p.counts[hop] = map[string]int64{}
	}
	p.counts[hop][counter]++
}

// AmendHops extends the response of GET /payments/{id}/hops, which has one row per component; see
// [httpapi.Config]. It adds the load balancer's row after the phone's, which is the first. It also
// merges in the counts of the demo's fault-injecting wrappers.
func (in *Injector) AmendHops(id retrytype.ID, table []httpapi.Hop) []httpapi.Hop {
	phone := table[0]
	table = slices.Insert(table, 1, httpapi.Hop{
		Hop:       hopBalancer,
		ID:        phone.ID,
		Guard:     "none: every copy carries the phone's idempotency key",
		Retention: "none",
		Counts:    map[string]int64{},
	})

	p := in.find(string(id))
	if p == nil {
		return table
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range table {
		row := &table[i]
		for name, n := range p.counts[row.Hop] {
			// The stored count is higher if another process has done some of the work.
			row.Counts[name] = max(row.Counts[name], n)
		}
		if row.Hop == hopWebhook {
			row.ID = p.webhookID
		}
	}
	return table
}

// errLost replaces the result of a call that has succeeded.
var errLost = &retrytype.Error{
	Outcome: retrytype.Unknown,
	Code:    stripe.CodeNoResponse,
	Message: "demo: the response was dropped by an injected fault",
}
