package emulator

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/internal/conv"
)

// Operation is the kind of API request that a [Fault] applies to.
type Operation string

// Operations that support fault injection.
const (
	OperationCharge   Operation = "charge"   // selects requests that create or confirm a PaymentIntent
	OperationRetrieve Operation = "retrieve" // selects requests that retrieve or list PaymentIntents, refunds or disputes
	OperationSearch   Operation = "search"   // selects requests that search PaymentIntents
	OperationRefund   Operation = "refund"   // selects requests that create a refund
	OperationCancel   Operation = "cancel"   // selects requests that cancel a PaymentIntent
)

// Action is the failure that a [Fault] injects.
type Action string

// The failures that can be injected. LoseRequest, LoseReply, Delay and RateLimited apply to any
// request. The others apply only to requests that execute: a retry that gets a stored response
// neither triggers them nor counts toward Fault.Count.
const (
	LoseRequest Action = "lose_request" // close the connection without executing the request
	LoseReply   Action = "lose_reply"   // execute the request, then close the connection without a response
	Delay       Action = "delay"        // wait for Fault.By before or after executing the request
	RateLimited Action = "rate_limited" // return 429 without executing or storing a response

	Decline      Action = "decline"       // reject the charge or refund with Fault.DeclineCode
	Error500     Action = "error_500"     // return a 500 instead of or after executing; a POST stores it
	Processing   Action = "processing"    // keep the charge or refund pending for Fault.By, then let it succeed
	FailPending  Action = "fail_pending"  // keep the refund pending for Fault.By, then fail it
	FailLater    Action = "fail_later"    // let the refund succeed, then fail it after Fault.By
	WebhookEarly Action = "webhook_early" // deliver the webhook before the API response
	WebhookLate  Action = "webhook_late"  // delay the webhook's delivery by Fault.By
	WebhookTwice Action = "webhook_twice" // deliver the webhook again, Fault.By after the first delivery
	WebhookNever Action = "webhook_never" // never deliver the webhook
)

// When selects whether a delay or 500 occurs before or after the request takes effect.
type When string

// The values of [When]: the fault occurs before or after the request takes effect.
const (
	BeforeEffect When = "before"
	AfterEffect  When = "after"
)

// Fault is a fault injection rule. If several rules with the same action match a request, only
// the first applies.
type Fault struct {
	// Operation selects the requests to affect.
	Operation Operation
	// Do is the failure to inject.
	Do Action
	// Count is the number of requests to affect. Defaults to 1.
	Count int
	// Always affects every matching request. It cannot be combined with Count.
	Always bool
	// By is the duration of the fault. It is required for Delay, Processing, FailPending,
	// FailLater and WebhookLate, and optional for WebhookTwice.
	By time.Duration
	// When selects whether a Delay or Error500 fault occurs before or after the request takes effect.
	// Defaults to BeforeEffect.
	When When
	// DeclineCode is the reason for a decline or refund failure. Defaults to generic_decline for a
	// charge, charge_disputed for a rejected refund and expired_or_canceled_card for a failed one.
	DeclineCode string
}

var actionsOf = map[Operation][]Action{
	OperationCharge: {
		LoseRequest, LoseReply, Delay, RateLimited, Decline, Error500, Processing,
		WebhookEarly, WebhookLate, WebhookTwice, WebhookNever,
	},
	OperationRefund: {
		LoseRequest, LoseReply, Delay, RateLimited, Decline, Error500, Processing,
		FailPending, FailLater, WebhookEarly, WebhookLate, WebhookTwice, WebhookNever,
	},
	OperationCancel:   {LoseRequest, LoseReply, Delay, RateLimited, Error500},
	OperationRetrieve: {LoseRequest, LoseReply, Delay, RateLimited, Error500},
	OperationSearch:   {LoseRequest, LoseReply, Delay, RateLimited, Error500},
}

// Validate returns an error that lists the invalid fields, if any.
func (f Fault) Validate() error {
	actions, known := actionsOf[f.Operation]
	if !known {
		return fmt.Errorf("the fault's operation %q must be one of charge, retrieve, search, refund, cancel", f.Operation)
	}

	var errs []error
	if !slices.Contains(actions, f.Do) {
		errs = append(errs, fmt.Errorf("the fault's action (do) is %q, but must be one of %v for operation %s", f.Do, actions, f.Operation))
	}
	if f.Count < 0 || (f.Always && f.Count != 0) {
		errs = append(errs, errors.New(`a fault's "count" must be at least 1 and cannot be combined with "always"`))
	}

	fails := f.Do == FailPending || f.Do == FailLater
	needsBy := f.Do == Delay || f.Do == Processing || f.Do == WebhookLate || fails
	switch {
	case f.By < 0:
		errs = append(errs, errors.New(`the duration in a fault's "by" field must not be negative`))
	case needsBy && f.By == 0:
		errs = append(errs, fmt.Errorf(`the fault action %q requires a duration in the "by" field`, f.Do))
	case f.By > 0 && !needsBy && f.Do != WebhookTwice:
		errs = append(errs, fmt.Errorf(`the fault action %q does not accept a duration in the "by" field`, f.Do))
	}
	if f.When != "" && ((f.When != BeforeEffect && f.When != AfterEffect) || (f.Do != Delay && f.Do != Error500)) {
		errs = append(errs, errors.New(`a fault's "when" must be "before" or "after", `+
			`and applies only to the actions delay and error_500`))
	}
	if f.DeclineCode != "" && f.Do != Decline && !fails {
		errs = append(errs, errors.New("decline_code applies only to the fault actions decline, fail_pending and fail_later"))
	}
	return errors.Join(errs...)
}

// AddFaults appends fault rules. If any rule is invalid, it adds none and returns an error.
func (c *Core) AddFaults(faults ...Fault) error {
	var errs []error
	for i, f := range faults {
		if err := f.Validate(); err != nil {
			errs = append(errs, fmt.Errorf("emulator: fault %d: %w", i+1, err))
		}
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	for _, f := range faults {
		if !f.Always {
			f.Count = max(1, f.Count)
		}
		c.faults = append(c.faults, &f)
	}
	return nil
}

// Faults returns the active fault injection rules, with Count set to the number of remaining uses.
func (c *Core) Faults() []Fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	return conv.Each(c.faults, func(f *Fault) Fault { return *f })
}

// ClearFaults removes all fault rules.
func (c *Core) ClearFaults() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults = nil
}

// take consumes one use of the first matching fault rule and returns it, or nil if none matches. An
// empty when matches both BeforeEffect and AfterEffect. c.mu must be held.
func (c *Core) take(op Operation, do Action, when When) *Fault {
	for i, f := range c.faults {
		if f.Operation != op || f.Do != do || (when != "" && cmp.Or(f.When, BeforeEffect) != when) {
			continue
		}
		if !f.Always {
			f.Count--
			if f.Count == 0 {
				c.faults = slices.Delete(c.faults, i, i+1)
			}
		}
		return new(*f)
	}
	return nil
}

// faultJSON is the wire format of a Fault.
type faultJSON struct {
	Operation   Operation `json:"operation"`
	Do          Action    `json:"do"`
	Count       *int      `json:"count,omitempty"`
	Always      bool      `json:"always,omitempty"`
	By          string    `json:"by,omitempty"`
	When        When      `json:"when,omitempty"`
	DeclineCode string    `json:"decline_code,omitempty"`
}

// MarshalJSON encodes f in the format that parseFaults reads. By is a string such as "1.5s".
func (f Fault) MarshalJSON() ([]byte, error) {
	j := faultJSON{
		Operation:   f.Operation,
		Do:          f.Do,
		Always:      f.Always,
		When:        f.When,
		DeclineCode: f.DeclineCode,
	}
	if f.Count != 0 {
		j.Count = &f.Count
	}
	if f.By != 0 {
		j.By = f.By.String()
	}
	return json.Marshal(j)
}

// parseFaults parses a JSON array of faults. It rejects unknown fields, unknown values and
// trailing data.
func parseFaults(b []byte) ([]Fault, error) {
	var list []faultJSON
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(&list); err != nil {
		return nil, fmt.Errorf("emulator: cannot parse the JSON list of faults: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("emulator: unexpected data after the list of faults")
	}
	if list == nil {
		return nil, errors.New("emulator: faults must be a JSON list, not null")
	}

	out := make([]Fault, 0, len(list))
	for i, j := range list {
		f := Fault{Operation: j.Operation, Do: j.Do, Always: j.Always, When: j.When, DeclineCode: j.DeclineCode}
		if j.Count != nil {
			if *j.Count < 1 {
				return nil, fmt.Errorf("emulator: fault %d: count must be at least 1", i+1)
			}
			f.Count = *j.Count
		}
		if j.By != "" {
			var err error
			if f.By, err = time.ParseDuration(j.By); err != nil {
				return nil, fmt.Errorf("emulator: fault %d: the \"by\" field must be a duration like \"1.5s\"", i+1)
			}
		}
		if err := f.Validate(); err != nil {
			return nil, fmt.Errorf("emulator: fault %d: %w", i+1, err)
		}
		out = append(out, f)
	}
	return out, nil
}
