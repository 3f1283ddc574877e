package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
)

// Intent is an order that a buyer wants to pay exactly once.
type Intent struct {
	// Name is unique within a run. Buyer, Order, Merchant and Amount are sent to the API. Different
	// buyers may use the same order ID.
	Name, Buyer, Order, Merchant string
	Amount                       int64

	// Edited, if not 0, is an amount that the buyer mistakenly sends under the same key, starting
	// with attempt number EditedFrom.
	Edited     int64
	EditedFrom int

	// Key is the current idempotency key.
	Key string

	// Done is the final result, such as "SUCCEEDED", "FAILED" or "VOID", or empty if there is none
	// yet. PaymentID comes from the latest response.
	Done, PaymentID string

	// Renewed counts how often the buyer switched to a new key. Left lists the keys that were voided.
	Renewed int
	Left    []string
}

// Buyer is a simulated client. It pays its orders in sequence and retries until it has a final
// response.
type Buyer struct {
	Name    string
	Intents []*Intent

	// Timeout limits one attempt, and Pause is the longest delay between attempts.
	Timeout, Pause time.Duration
	// Patience is the number of attempts per intent.
	Patience int
	// LateReturn, if set, is the delay after which the buyer retries unfinished intents once more.
	LateReturn time.Duration
	// ComesBack also resends finished intents after LateReturn, like an app restored from a backup.
	ComesBack bool
	// PaysAgain retries a declined payment with a new key.
	PaysAgain bool

	// These make the buyer check a key's status after the last attempt, between attempts and before
	// the first attempt.
	Asks, AsksBetween, AsksFirst bool
	// Trusts makes the buyer pay with a new key if no payment exists once the server's deadline has
	// passed. That is safe only if the server enforces the deadline from the time of arrival.
	Trusts bool
	// Believes makes the buyer give up when a response states that the request was not executed.
	Believes bool
	// Refunds selects the refunds that the buyer requests for each payment.
	Refunds Refunding

	// Question builds the status check. The default is POST /payments/resolve.
	Question func(b *Buyer, i *Intent, key string) Message
	// KeyOf returns the key for an attempt. The default is the intent's key.
	KeyOf func(i *Intent, try int) string
}

// body returns the JSON body of the intent's payment request.
func body(i *Intent, amount int64) []byte {
	const format = `{"amount":%d,"currency":"USD","merchant_id":%q,"order_id":%q,"payment_method":"pm_1"}`
	return fmt.Appendf(nil, format, amount, i.Merchant, i.Order)
}

// amount returns the amount that the buyer sends in the given attempt.
func (i *Intent) amount(try int) int64 {
	if i.Edited != 0 && try >= i.EditedFrom {
		return i.Edited
	}
	return i.Amount
}

// run pays each intent in turn, then retries unfinished ones after LateReturn.
func (b *Buyer) run(w *World, p *Process, done func()) {
	for k, i := range b.Intents {
		if k > 0 && k == len(b.Intents)-1 && w.options.Totals.LateOrders {
			w.sleep(lateOrder)
		}
		b.pay(w, p, i)
		if i.Done == "FAILED" && b.PaysAgain {
			i.Done, i.Key = "", i.Key+"-again"
			b.pay(w, p, i)
		}
		b.refund(w, p, i)
	}

	open := func(i *Intent) bool { return i.Done == "" || b.ComesBack }
	if b.LateReturn > 0 && slices.ContainsFunc(b.Intents, open) {
		w.sleep(b.LateReturn)
		for _, i := range b.Intents {
			if open(i) {
				b.comeBack(w, p, i)
			}
		}
	}
	done()
}

// comeBack makes the late retry. An app restored from a backup also resends voided keys.
func (b *Buyer) comeBack(w *World, p *Process, i *Intent) {
	if b.ComesBack {
		for _, key := range i.Left {
			m := Message{Label: i.Name, Path: "/payments", Token: b.Name, Key: key, Body: body(i, i.amount(b.Patience))}
			_, _ = w.Exchange(p, m, b.Timeout)
		}
	}
	if b.Asks && w.rand.IntN(2) == 0 {
		b.ask(w, p, i, b.Patience)
	}
	if i.Done == "" || b.ComesBack {
		b.try(w, p, i, b.Patience)
	}
}

// pay retries until it has a final response or runs out of attempts. Switching to a new key resets
// the attempt count.
func (b *Buyer) pay(w *World, p *Process, i *Intent) {
	if b.AsksFirst {
		b.ask(w, p, i, 0)
	}

	renewed := i.Renewed
	for try, left := 0, b.Patience; i.Done == "" && left > 0; try, left = try+1, left-1 {
		if try > 0 {
			w.sleep(w.upTo(b.Pause) + 100*time.Millisecond)
		}
		sent := w.now
		b.try(w, p, i, try)
		switch {
		case i.Done != "" || i.Renewed > renewed:
		case b.Trusts:
			w.sleep(sent + trustAfter - w.now)
			b.believe(w, p, i, lookAtKey(b, i, b.KeyOf(i, try)))
		case b.AsksBetween && w.rand.IntN(2) == 0, b.Asks && left == 1:
			b.ask(w, p, i, try)
		}
		if i.Renewed > renewed {
			renewed, left = i.Renewed, b.Patience
		}
	}
}

func (b *Buyer) try(w *World, p *Process, i *Intent, try int) {
	m := Message{Label: i.Name, Path: "/payments", Token: b.Name, Key: b.KeyOf(i, try), Body: body(i, i.amount(try))}
	r, ok := w.Exchange(p, m, b.Timeout)
	if !ok || i.Done != "" {
		return
	}
	if b.Believes && reportsNotDone(r) {
		i.Done = "NOT_EXECUTED"
		return
	}

	switch r.Status {
	case 201:
		text, _ := r.payment() // the auditor reports malformed bodies
		i.Done, i.PaymentID = "SUCCEEDED", text.ID
	case 402:
		i.Done = "FAILED"
	case 409:
		if says(r, retryproof.CodeVoid) {
			i.leaveVoid()
		}
	case 422:
		i.Done = "REJECTED"
	}
}

// leaveVoid records that the current key is void and switches to a new one.
func (i *Intent) leaveVoid() {
	i.Left = append(i.Left, i.Key)
	i.renew()
}

// renew switches to a new key. The buyer gives up after three.
func (i *Intent) renew() {
	if i.Renewed++; i.Renewed > 3 {
		i.Done = "VOID"
		return
	}
	i.Key += "-new"
}

// newBuyer returns a buyer with n intents.
func newBuyer(w *World, name string, n int, h Habits) *Buyer {
	b := &Buyer{
		Name:     name,
		Timeout:  10 * time.Second,
		Pause:    cmp.Or(h.Pause, 2*time.Second),
		Patience: 4 + w.rand.IntN(8),
		Question: resolveKey,
		KeyOf:    func(i *Intent, _ int) string { return i.Key },
	}

	if w.rand.Float64() < h.Late {
		b.LateReturn = 70 * time.Minute // after the key record has expired
	}
	b.ComesBack = w.rand.Float64() < h.ComeBack
	b.PaysAgain = w.rand.Float64() < h.PayAgain
	if w.rand.Float64() < h.Hurry {
		b.Timeout = time.Second + w.upTo(2*time.Second)
	}
	b.Asks = w.rand.Float64() < h.Ask
	b.AsksBetween = w.rand.Float64() < h.Ask/2
	b.AsksFirst = w.rand.Float64() < h.AskFirst
	b.Believes = w.rand.Float64() < h.Believe
	if h.Trust {
		b.Timeout, b.Trusts = 10*time.Second, true
	}
	if w.rand.Float64() < h.Refund {
		if b.Refunds = h.Refunding; b.Refunds == 0 {
			b.Refunds = Refunding(1 + w.rand.IntN(4))
		}
	}

	for k := range n {
		i := &Intent{
			Name:     fmt.Sprintf("%s-%d", name, k),
			Buyer:    name,
			Merchant: fmt.Sprintf("m%d", 1+w.rand.IntN(2)),
			Amount:   100 + w.rand.Int64N(9000),
			Key:      fmt.Sprintf("key-%d-%s-%d", w.options.Seed, name, k),
		}
		i.Order = i.Name
		if h.SameOrders {
			i.Order, i.Merchant, i.Amount = fmt.Sprintf("month-%d", k), "m1", 999
		}
		if w.rand.Float64() < h.Edit {
			i.Edited, i.EditedFrom = i.Amount+500, 1+w.rand.IntN(3)
		}
		b.Intents = append(b.Intents, i)
	}
	return b
}
