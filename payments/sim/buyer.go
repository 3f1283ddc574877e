package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Intent is an order that a buyer wants to pay exactly once.
type Intent struct {
	// Name labels the order in traces, and is unique within a simulation. Buyer, Order, Merchant and
	// Amount are sent to the API. Different buyers may use the same order ID.
	Name, Buyer, Order, Merchant string
	Amount                       int64

	// Edited, if not 0, is an amount that the buyer mistakenly sends under the same key, starting
	// with attempt number EditedFrom.
	Edited     int64
	EditedFrom int

	// Challenged selects a card that requires 3-D Secure. CancelsEarly makes the buyer cancel the
	// payment after a 202 response, while its outcome is still unknown.
	Challenged, CancelsEarly bool
	secret                   string // 3-D Secure client secret of the latest challenge

	// Key is the current idempotency key.
	Key string

	// Done is the final result, such as "SUCCEEDED", "FAILED" or "VOID", or empty if there is none
	// yet. PaymentID is set by a 201 response, or by a status check that reports SUCCEEDED or
	// FAILED.
	Done, PaymentID string

	// Renewed counts how often the buyer switched to a new idempotency key. VoidedKeys lists the
	// earlier keys that the server voided, so that they can never run.
	Renewed    int
	VoidedKeys []string
}

// Buyer is a simulated client. It pays its orders in sequence and retries until it has a final
// response.
type Buyer struct {
	link // the buyer's phone

	Name    string
	Intents []*Intent

	// Timeout limits one attempt, and Pause is the longest delay between attempts.
	Timeout, Pause time.Duration
	// MaxAttempts is the number of attempts that the buyer makes to pay one order with one key.
	MaxAttempts int
	// LateRetry, if set, is how long the buyer waits before one last retry of each order that has no
	// final response.
	LateRetry time.Duration
	// Restores makes the buyer also resend finished orders after LateRetry, like an app restored
	// from a backup.
	Restores bool
	// PaysAgain makes the buyer retry a declined payment with a new idempotency key.
	PaysAgain bool

	// ChecksLast, ChecksBetween and ChecksFirst make the buyer query the status of its idempotency
	// key after the last attempt, between attempts and before the first attempt, respectively.
	ChecksLast, ChecksBetween, ChecksFirst bool
	// TrustsDeadline makes a buyer without a final response wait out the server's request deadline and
	// then, if no payment exists, pay with a new idempotency key. That is safe only if the server
	// measures the deadline from the request's arrival at the load balancer.
	TrustsDeadline bool
	// TrustsNotDone makes the buyer give up when a response states that the request was not executed.
	TrustsNotDone bool
	// Refunds selects the refunds that the buyer requests for each payment.
	Refunds Refunding

	// StatusRequest builds the request that queries the status of an idempotency key. The default
	// is POST /payments/resolve.
	StatusRequest func(b *Buyer, i *Intent, key string) Message
	// KeyOf returns the idempotency key to send in attempt number try. The default is Intent.Key.
	KeyOf func(i *Intent, try int) string
}

// body returns the JSON body of a request to pay the given amount for order i.
func body(i *Intent, amount int64) []byte {
	const format = `{"amount":%d,"currency":"USD","merchant_id":%q,"order_id":%q,"payment_method":%q}`
	method := "pm_1"
	if i.Challenged {
		method = challengeCard
	}
	return fmt.Appendf(nil, format, amount, i.Merchant, i.Order, method)
}

// request returns the payment request that the buyer sends for order i in the given attempt.
func (i *Intent) request(key string, try int) Message {
	amount := i.Amount
	if i.Edited != 0 && try >= i.EditedFrom {
		amount = i.Edited
	}
	return Message{Label: i.Name, Path: "/payments", Token: i.Buyer, Key: key, Body: body(i, amount)}
}

// send makes one attempt at request m. If ok is false, the outcome is unknown.
func (b *Buyer) send(m Message) (r Reply, ok bool) { return b.w.exchange(b.p, m, b.Timeout) }

// backOff waits before every attempt except the first.
func (b *Buyer) backOff(try int) {
	if try > 0 {
		b.w.sleep(b.w.upTo(b.Pause) + 100*time.Millisecond)
	}
}

// run pays each of the buyer's orders in turn and requests its refunds, and retries unfinished
// orders after LateRetry.
func (b *Buyer) run() {
	w := b.w
	for k, i := range b.Intents {
		if k > 0 && k == len(b.Intents)-1 && w.options.Totals.LateOrders {
			w.sleep(lateOrder)
		}
		b.pay(i)
		if i.Done == "FAILED" && b.PaysAgain {
			i.Done, i.Key = "", i.Key+"-again"
			b.pay(i)
		}
		b.refund(i)
	}
	if w.options.Restore.AtCharge > 0 {
		b.recheck()
	}

	open := func(i *Intent) bool { return i.Done == "" || b.Restores }
	if b.LateRetry > 0 && slices.ContainsFunc(b.Intents, open) {
		w.sleep(b.LateRetry)
		for _, i := range b.Intents {
			if open(i) {
				b.retryLate(i)
			}
		}
	}
}

// retryLate retries the payment of i once more, after Buyer.LateRetry has passed. A buyer that
// simulates an app restored from a backup also resends its voided keys.
func (b *Buyer) retryLate(i *Intent) {
	if b.Restores {
		for _, key := range i.VoidedKeys {
			b.send(i.request(key, b.MaxAttempts))
		}
	}
	if b.ChecksLast && b.w.rand.oneIn(2) {
		b.checkStatus(i, b.MaxAttempts)
	}
	if i.Done == "" || b.Restores {
		b.try(i, b.MaxAttempts)
	}

	// With SkipPending, nothing else can finish the payment, and that retry may have got a 503.
	for try := 1; b.w.options.SkipPending && i.Done == "" && try < b.MaxAttempts; try++ {
		b.backOff(try)
		b.try(i, b.MaxAttempts)
	}
}

// pay sends the payment request for i until it has a final response or runs out of attempts.
// Switching to a new idempotency key resets the attempt count.
func (b *Buyer) pay(i *Intent) {
	w := b.w
	if b.ChecksFirst {
		b.checkStatus(i, 0)
	}

	renewed := i.Renewed
	for try, left := 0, b.MaxAttempts; i.Done == "" && left > 0; try, left = try+1, left-1 {
		b.backOff(try)
		sent := w.now
		b.try(i, try)
		switch {
		case i.Done != "" || i.Renewed > renewed: // a result or a new key needs no status check
		case b.TrustsDeadline:
			w.sleep(sent + trustAfter - w.now)
			b.applyStatus(i, getPayment(b, i, b.KeyOf(i, try)))
		case b.ChecksBetween && w.rand.oneIn(2), b.ChecksLast && left == 1:
			b.checkStatus(i, try)
		}
		if i.Renewed > renewed {
			renewed, left = i.Renewed, b.MaxAttempts
		}
	}
}

// try sends attempt number try of the payment request for order i, and updates i from the response.
// If there is no response or it is not final, i.Done stays empty.
func (b *Buyer) try(i *Intent, try int) {
	r, ok := b.send(i.request(b.KeyOf(i, try), try))
	if !ok || i.Done != "" {
		return
	}
	if b.TrustsNotDone && reportsNotDone(r) {
		i.Done = "NOT_EXECUTED"
		return
	}

	switch r.Status {
	case 201:
		text, _ := r.payment() // the auditor reports malformed bodies
		i.Done, i.PaymentID = "SUCCEEDED", text.ID
	case 202:
		b.whileUnresolved(i, r)
	case 402:
		i.Done = "FAILED"
	case 409:
		if hasCode(r, retrytype.CodeVoid) {
			i.replaceVoidedKey()
		}
	case 422:
		i.Done = "REJECTED"
	}
}

// replaceVoidedKey records that the current key is void and switches to a new one.
func (i *Intent) replaceVoidedKey() {
	i.VoidedKeys = append(i.VoidedKeys, i.Key)
	i.renew()
}

// renew gives the order a new idempotency key. After three new keys it gives up instead, and sets
// the order's final result to VOID.
func (i *Intent) renew() {
	i.Renewed++
	if i.Renewed > 3 {
		i.Done = "VOID"
		return
	}
	i.Key += "-new"
}

// newBuyer returns a buyer with n orders to pay, whose retry behavior is chosen at random according
// to h.
func newBuyer(w *World, name string, n int, h Behavior) *Buyer {
	r := w.rand
	b := &Buyer{
		link:          link{w, w.NewProcess("phone-" + name)},
		Name:          name,
		Timeout:       10 * time.Second,
		Pause:         cmp.Or(h.Pause, 2*time.Second),
		MaxAttempts:   4 + r.IntN(8),
		StatusRequest: resolveKey,
		KeyOf:         func(i *Intent, _ int) string { return i.Key },
	}

	if r.happens(h.Late) {
		b.LateRetry = 70 * time.Minute // after the key record has expired
	}
	b.Restores = r.happens(h.Restore)
	b.PaysAgain = r.happens(h.PayAgain)
	if r.happens(h.ShortTimeout) {
		b.Timeout = time.Second + w.upTo(2*time.Second)
	}
	b.ChecksLast = r.happens(h.CheckStatus)
	b.ChecksBetween = r.happens(h.CheckStatus / 2)
	b.ChecksFirst = r.happens(h.CheckStatusFirst)
	b.TrustsNotDone = r.happens(h.TrustNotDone)
	if h.TrustDeadline {
		b.Timeout, b.TrustsDeadline = 10*time.Second, true
	}
	if r.happens(h.Refund) {
		b.Refunds = h.Refunding
		if b.Refunds == 0 {
			b.Refunds = Refunding(1 + r.IntN(4))
		}
	}

	for k := range n {
		i := &Intent{
			Name:     fmt.Sprintf("%s-%d", name, k),
			Buyer:    name,
			Merchant: fmt.Sprintf("m%d", 1+r.IntN(2)),
			Amount:   100 + r.Int64N(9000),
			Key:      fmt.Sprintf("key-%d-%s-%d", w.options.Seed, name, k),
		}
		i.Order = i.Name
		if h.SameOrders {
			i.Order, i.Merchant, i.Amount = fmt.Sprintf("month-%d", k), "m1", 999
		}
		if r.happens(h.Edit) {
			i.Edited, i.EditedFrom = i.Amount+500, 1+r.IntN(3)
		}
		// A probability of zero draws no random number, and so does not shift the later choices.
		i.Challenged = h.Challenge > 0 && r.happens(h.Challenge)
		i.CancelsEarly = h.CancelEarly > 0 && r.happens(h.CancelEarly)
		b.Intents = append(b.Intents, i)
	}
	return b
}
