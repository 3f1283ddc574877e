package emulator

import (
	"cmp"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
)

func parseCreate(c *Core, k *call) (*form, *failure) {
	f, fail := parseForm(k.Form, createParams...)
	if fail != nil {
		return nil, fail
	}
	if _, _, fail := f.price(); fail != nil {
		return nil, fail
	}

	confirm, fail := f.flag("confirm")
	if fail != nil {
		return nil, fail
	}
	if fail := f.checkErrorOnRequiresAction(f.explicitTypes); fail != nil {
		return nil, fail
	}

	method := f.values["payment_method"]
	if confirm && method == "" {
		return nil, invalid("parameter_missing", "payment_method", "payment_method is required when confirm is true.")
	}
	return f, c.checkMethod(method)
}

func parseConfirm(c *Core, k *call) (*form, *failure) {
	f, fail := parseForm(k.Form, confirmParams...)
	if fail != nil {
		return nil, fail
	}

	i := c.intents[k.route.id]
	if i == nil {
		return nil, missing("payment_intent", k.route.id, "intent")
	}
	if fail := f.checkErrorOnRequiresAction(i.ExplicitTypes); fail != nil {
		return nil, fail
	}
	return f, c.checkMethod(f.values["payment_method"])
}

// checkErrorOnRequiresAction rejects error_on_requires_action for a PaymentIntent that has no
// explicit payment_method_types, as Stripe has done since API version 2023-08-16.
func (f *form) checkErrorOnRequiresAction(explicitTypes bool) *failure {
	const name = "error_on_requires_action"
	enabled, fail := f.flag(name)
	if enabled && !explicitTypes {
		return invalid("", name, "To use "+name+", create the PaymentIntent with payment_method_types.")
	}
	return fail
}

func (c *Core) checkMethod(method string) *failure {
	if known, _ := c.lookupMethod(method); !known && method != "" {
		f := missing("PaymentMethod", method, "payment_method")
		f.status = 400
		return f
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
	amount, currency, _ := k.form.price() // parseCreate has checked these
	confirm, _ := k.form.flag("confirm")
	seq := c.nextSeq()
	i := &intent{
		ID:            newID("pi", k.Key, k.generation, seq, now),
		Seq:           seq,
		Amount:        amount,
		Currency:      currency,
		Method:        k.form.values["payment_method"],
		Customer:      k.form.values["customer"],
		ReceiptEmail:  k.form.values["receipt_email"],
		Description:   k.form.values["description"],
		Metadata:      k.form.metadata,
		Created:       now,
		Status:        statusNeedsConfirm,
		ExplicitTypes: k.form.explicitTypes,
	}
	if i.Method == "" {
		i.Status = statusNeedsMethod
	}

	w.Intent = i
	if !confirm {
		w.Status, w.Body = 200, encode(i.render(now, k.form.wantsCharge()))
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
	if i.Status != statusNeedsMethod && i.Status != statusNeedsConfirm {
		f := invalid("payment_intent_unexpected_state", "",
			"A PaymentIntent with the status "+i.status(now)+" cannot be confirmed.")
		f.PaymentIntent = i.render(now, false)
		w.reject(f)
		return nil
	}
	if i.Method == "" || (i.Declined != nil && k.form.values["payment_method"] == "") {
		f := invalid("payment_intent_unexpected_state", "payment_method",
			"The PaymentIntent has no payment method. Provide payment_method.")
		f.PaymentIntent = i.render(now, false)
		w.reject(f)
		return nil
	}

	w.Intent = i
	c.confirm(k, w, now)
	return nil
}

// confirm charges or declines the card, updating w.Intent and the response in w.
func (c *Core) confirm(k *call, w *writeRecord, now time.Time) {
	i := w.Intent
	i.Attempts++
	_, reason := c.lookupMethod(i.Method)
	if fault := c.take(k.route.operation, Decline, ""); fault != nil {
		reason = cmp.Or(fault.DeclineCode, defaultDecline)
	}
	if reason != "" {
		i.Status, i.Declined = statusNeedsMethod, declineOf(i.Method, reason)
		f := &failure{402, *i.Declined.render()}
		f.PaymentIntent = i.render(now, false)
		w.reject(f)
		c.queueEvent(k, w, "payment_intent.payment_failed", f.PaymentIntent, now)
		return
	}

	i.Status, i.Declined = statusSucceeded, nil
	i.ChargeID = string(retryproof.Derive("ch", i.ID, strconv.Itoa(i.Attempts)))
	i.ChargeKey, i.ChargedAt = k.Key, now
	if fault := c.take(k.route.operation, Processing, ""); fault != nil {
		i.ChargedAt = now.Add(fault.By)
		c.queueEvent(k, w, "payment_intent.processing", i.render(now, false), now)
	}
	w.Status, w.Body = 200, encode(i.render(now, k.form.wantsCharge()))
	c.queueEvent(k, w, "payment_intent.succeeded", i.render(i.ChargedAt, false), i.ChargedAt)
}
