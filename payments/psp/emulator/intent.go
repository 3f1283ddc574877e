package emulator

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// checkCreate rejects the combinations of parameters that Stripe rejects
// (docs.stripe.com/api/payment_intents/create).
func checkCreate(c *Core, k *call) *failure {
	f := k.form
	_, _, badPrice := f.price()
	confirm, badConfirm := f.flag("confirm")
	if fail := cmp.Or(badPrice, badConfirm); fail != nil {
		return fail
	}

	method, customer, email := f.values["payment_method"], f.values["customer"], f.values["receipt_email"]
	switch {
	case f.explicitTypes && f.automatic:
		return invalid("", "automatic_payment_methods",
			"Provide only one of automatic_payment_methods and payment_method_types.")
	case customer != "" && !strings.HasPrefix(customer, "cus_"):
		return &failure{400, missing("customer", customer, "customer").errorJSON}
	case email != "" && !strings.Contains(email, "@"):
		return invalid("email_invalid", "receipt_email", "Invalid email address.")
	case confirm && method == "":
		return invalid("parameter_missing", "payment_method", "payment_method is required when confirm is true.")
	case confirm:
		return cmp.Or(f.checkRedirects(f.explicitTypes, f.needsReturnURL()), c.checkMethod(method))
	}

	for _, name := range []string{"error_on_requires_action", "off_session", "return_url"} {
		if _, given := f.values[name]; given {
			return invalid("", name, name+" can only be used with confirm=true.")
		}
	}
	return c.checkMethod(method)
}

func checkConfirm(c *Core, k *call) *failure {
	i := c.intents[k.route.id]
	if i == nil {
		return missing("payment_intent", k.route.id, "intent")
	}
	return cmp.Or(k.form.checkRedirects(i.ExplicitTypes, i.NeedsReturnURL), c.checkMethod(k.form.values["payment_method"]))
}

func (f *form) needsReturnURL() bool { return !f.explicitTypes && !f.noRedirects }

// checkRedirects rejects a confirmation that lacks a required return_url, or that sets
// error_on_requires_action without payment_method_types, as Stripe does
// (docs.stripe.com/changelog/2023-08-16/automatic-payment-methods).
func (f *form) checkRedirects(explicitTypes, needsReturnURL bool) *failure {
	const name = "error_on_requires_action"
	enabled, fail := f.flag(name)
	switch {
	case enabled && !explicitTypes:
		return invalid("", name, "To use "+name+", create the PaymentIntent with payment_method_types.")
	case needsReturnURL && f.values["return_url"] == "" && f.values["off_session"] != "true":
		return invalid("", "return_url", "Provide return_url, or create the PaymentIntent with "+
			"payment_method_types or automatic_payment_methods[allow_redirects]=never.")
	}
	return fail
}

func checkCancel(c *Core, k *call) *failure {
	reasons := []string{"", "abandoned", "duplicate", "fraudulent", "requested_by_customer"}
	switch {
	case !slices.Contains(reasons, k.form.values["cancellation_reason"]):
		return invalid("", "cancellation_reason", "Invalid cancellation_reason.")
	case c.intents[k.route.id] == nil:
		return missing("payment_intent", k.route.id, "intent")
	}
	return nil
}

func (c *Core) checkMethod(method string) *failure {
	if _, known := c.lookupMethod(method); !known && method != "" {
		return &failure{400, missing("PaymentMethod", method, "payment_method").errorJSON}
	}
	return nil
}

// lockIntent locks the PaymentIntent against concurrent requests and returns a copy to modify.
func (c *Core) lockIntent(k *call) (*intent, *failure) {
	if c.busy[k.route.id] {
		return nil, &failure{429, errorJSON{
			Type:    "invalid_request_error",
			Code:    "lock_timeout",
			Message: "Another request is changing this object. Try again.",
		}}
	}
	c.busy[k.route.id], k.busy = true, k.route.id
	i := *c.intents[k.route.id]
	return &i, nil
}

func executeCreate(c *Core, k *call, w *writeRecord, now time.Time) *failure {
	amount, currency, _ := k.form.price() // checkCreate has checked these
	confirm, _ := k.form.flag("confirm")
	seq := c.nextSeq()
	i := &intent{
		ID:             newID("pi", k.Key, k.generation, seq, now),
		Seq:            seq,
		Amount:         amount,
		Currency:       currency,
		Method:         k.form.values["payment_method"],
		Description:    k.form.values["description"],
		Metadata:       k.form.metadata,
		Created:        now,
		Status:         statusNeedsConfirm,
		ExplicitTypes:  k.form.explicitTypes,
		NeedsReturnURL: k.form.needsReturnURL(),
		Customer:       k.form.values["customer"],
		ReceiptEmail:   k.form.values["receipt_email"],
	}
	if i.Method == "" {
		i.Status = statusNeedsMethod
	}

	w.Intent = i
	if !confirm {
		w.Status, w.Body = 200, encode(i.render(now))
		return nil
	}
	c.confirm(k, w, now)
	return nil
}

func executeConfirm(c *Core, k *call, w *writeRecord, now time.Time) *failure {
	i, fail := c.lockIntent(k)
	if fail != nil {
		return fail
	}
	if m := k.form.values["payment_method"]; m != "" {
		i.Method = m
	}
	if !i.open() {
		w.reject(i.unexpectedState(now, "", "A PaymentIntent with the status "+i.status(now)+" cannot be confirmed."))
		return nil
	}
	if i.Method == "" || (i.Declined != nil && k.form.values["payment_method"] == "") {
		w.reject(i.unexpectedState(now, "payment_method", "The PaymentIntent has no payment method. Provide payment_method."))
		return nil
	}

	w.Intent = i
	c.confirm(k, w, now)
	return nil
}

// unexpectedState returns the error for a request that the PaymentIntent's state rules out.
func (i *intent) unexpectedState(now time.Time, param, message string) *failure {
	f := invalid("payment_intent_unexpected_state", param, message)
	f.PaymentIntent = i.render(now)
	return f
}

// open reports whether the PaymentIntent can still be confirmed or canceled.
func (i *intent) open() bool { return i.Status != statusSucceeded && i.Status != statusCanceled }

func executeCancel(c *Core, k *call, w *writeRecord, now time.Time) *failure {
	i, fail := c.lockIntent(k)
	if fail != nil {
		return fail
	}
	if !i.open() {
		w.reject(i.unexpectedState(now, "", "A PaymentIntent with the status "+i.status(now)+" cannot be canceled."))
		return nil
	}

	i.Status, i.Declined, i.CancellationReason = statusCanceled, nil, k.form.values["cancellation_reason"]
	w.Intent, w.Status, w.Body = i, 200, encode(i.render(now))
	c.queueEvent(k, w, "payment_intent.canceled", i.render(now), now)
	return nil
}

// confirm starts an attempt to charge the card, updating w.Intent and the response in w.
func (c *Core) confirm(k *call, w *writeRecord, now time.Time) {
	i := w.Intent
	i.Attempts++
	i.ChargeKey = k.Key

	unattended := k.form.values["error_on_requires_action"] == "true" || k.form.values["off_session"] == "true"
	switch card, _ := c.lookupMethod(i.Method); {
	case !card.challenge:
		c.authorize(k, w, now)
	case unattended:
		c.decline(k, w, declineOf(i.Method, "authentication_required"), now)
	default:
		i.Status, i.Declined = statusNeedsAction, nil
		c.queueEvent(k, w, "payment_intent.requires_action", i.render(now), now)
	}

	if i.Declined == nil {
		w.Status, w.Body = 200, encode(i.render(now))
		return
	}
	f := &failure{402, *i.Declined.render()}
	f.PaymentIntent = i.render(now)
	w.reject(f)
}

// authorize charges or declines the card of w.Intent.
func (c *Core) authorize(k *call, w *writeRecord, now time.Time) {
	i := w.Intent
	card, _ := c.lookupMethod(i.Method)
	if fault := c.take(k.route.operation, Decline, ""); fault != nil {
		card.decline = cmp.Or(fault.DeclineCode, defaultDecline)
	}
	if card.decline != "" {
		c.decline(k, w, declineOf(i.Method, card.decline), now)
		return
	}

	i.Status, i.Declined, i.ChargedAt = statusSucceeded, nil, now
	i.ChargeID = string(retrytype.Derive("ch", i.ID, strconv.Itoa(i.Attempts)))
	if fault := c.take(k.route.operation, Processing, ""); fault != nil {
		i.ChargedAt = now.Add(fault.By)
		c.queueEvent(k, w, "payment_intent.processing", i.render(now), now)
	}
	c.queueEvent(k, w, "payment_intent.succeeded", i.render(i.ChargedAt), i.ChargedAt)

	if card.dispute != "" {
		d := dispute{Amount: i.Amount, Reason: card.dispute, Status: disputeOpen, Created: i.ChargedAt}
		if card.inquiry {
			d.Status = disputeInquiry
		}
		c.openDispute(k, w, d)
	}
}

func (c *Core) decline(k *call, w *writeRecord, d *decline, now time.Time) {
	w.Intent.Status, w.Intent.Declined = statusNeedsMethod, d
	c.queueEvent(k, w, "payment_intent.payment_failed", w.Intent.render(now), now)
}
