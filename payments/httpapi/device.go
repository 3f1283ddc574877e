package httpapi

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// Optional headers of POST /payments that number a device's payments.
//
// A reinstalled app has lost its stored idempotency keys. If it numbers its payments, it can call
// GET /devices/{device}/last-action to see its latest payment before it lets the user pay again.
// The numbers never expire. They are not used to order requests, or to deduplicate them, which the
// idempotency key does.
const (
	// HeaderDevice is the request header that identifies the device: 1 to 64 visible ASCII
	// characters without a comma, slash, backslash or percent sign, and not "." or "..".
	HeaderDevice = "Device-Id"
	// HeaderDeviceAction is the request header with the payment's sequence number on the device,
	// starting at 1. Send both headers or neither.
	HeaderDeviceAction = "Device-Action"
)

const (
	maxDevice = 64
	// actionsPage is the page size for reading a device's numbered payments, highest number first.
	// The first entry is usually the one needed.
	actionsPage = 20
)

// deviceAction is the device ID and sequence number from a payment's Device-Id and Device-Action
// headers. The zero value means that neither was sent.
type deviceAction struct {
	device string
	number int64
}

// isDevice validates a device ID. Commas are rejected because a proxy may join two header lines
// with one, which would produce a different ID.
func isDevice(s string) bool {
	if s == "" || len(s) > maxDevice {
		return false
	}
	for i := range len(s) {
		if s[i] <= ' ' || s[i] > '~' || s[i] == ',' {
			return false
		}
	}
	return isSegment(s)
}

// readDevice parses the Device-Id and Device-Action headers. It returns an error unless both appear
// exactly once or neither does.
func readDevice(h http.Header) (deviceAction, error) {
	device, number := h.Values(HeaderDevice), h.Values(HeaderDeviceAction)
	if len(device) == 0 && len(number) == 0 {
		return deviceAction{}, nil
	}
	if len(device) != 1 || len(number) != 1 || !isDevice(device[0]) {
		return deviceAction{}, errs.Invalid("send the headers " + HeaderDevice + " and " + HeaderDeviceAction +
			" together, once each; " + deviceIDRule)
	}

	n, err := strconv.ParseInt(number[0], 10, 64)
	if err != nil || n < 1 || strconv.FormatInt(n, 10) != number[0] {
		return deviceAction{}, errs.Invalid(HeaderDeviceAction + " must be a positive decimal integer")
	}
	return deviceAction{device[0], n}, nil
}

const deviceIDRule = "a device ID must have 1 to 64 visible ASCII characters and no comma, slash, backslash or %"

// recordAction links a device's sequence number to a payment. A number below the latest one is
// accepted too, but one that another payment has used is rejected.
func (s *Server) recordAction(ctx context.Context, t payments.Transfer) error {
	if t.Device == "" {
		return nil
	}

	_, err := s.reader.Payment(ctx, t.PaymentID, t.Buyer)
	if err == nil {
		return nil // a retry or a reused key; the first request recorded its number
	}
	if !errs.IsNotFound(err) {
		return retrytype.Reject(retrytype.CodeUnavailable,
			"the database could not be checked for an earlier payment with this idempotency key", err)
	}

	// The payment is new.
	switch recorded, err := s.system.RecordAction(ctx, t); {
	case err != nil:
		return retrytype.Reject(retrytype.CodeUnavailable, "the Device-Action sequence number could not be stored", err)
	case !recorded:
		return errs.Invalid(HeaderDeviceAction + " was already used for another payment; " +
			"send a number above the counter that GET /devices/{device}/last-action returns")
	}
	return nil
}

// lastActionBody is the response of GET /devices/{device}/last-action.
type lastActionBody struct {
	Device string `json:"device"`
	// Action is the device's highest sequence number that has a payment, AcceptedAt is when it was
	// recorded, and Payment is that payment. All are null if there is none.
	Action *int64 `json:"action"`
	// Counter is the highest Device-Action sequence number that the device has used.
	Counter    int64                 `json:"counter"`
	AcceptedAt *time.Time            `json:"accepted_at"`
	Payment    *payments.PaymentView `json:"payment"`
}

// ownDevice authenticates a buyer and validates the device ID in the path.
func (s *Server) ownDevice(r *http.Request) (caller, device string, err error) {
	device = r.PathValue("device")
	caller, err = s.caller(r)
	if err == nil && !isDevice(device) {
		err = errs.Invalid(deviceIDRule)
	}
	return caller, device, err
}

// lastAction serves GET /devices/{device}/last-action.
func (s *Server) lastAction(r *http.Request) (any, error) {
	caller, device, err := s.ownDevice(r)
	if err != nil {
		return nil, err
	}
	return s.findLastAction(r.Context(), payments.DeviceCounter(caller, device))
}

// findLastAction returns a device's latest payment and its sequence number, which the device sent
// in the Device-Action header.
//
// Some numbers have no payment: a number is recorded before its payment, and a payment that never
// reached the processor is deleted. Numbers are read before payments, so an accepted payment is
// never skipped in favor of an older one.
func (s *Server) findLastAction(ctx context.Context, counter sequence.CounterID) (lastActionBody, error) {
	body := lastActionBody{Device: counter.Device}
	var after sequence.Mark
	for {
		marks, err := sequence.In(s.deps.DB).Recent(ctx, counter, after, actionsPage)
		if err != nil {
			return body, err
		}
		for _, m := range marks {
			body.Counter = max(body.Counter, m.Version)
			p, err := s.reader.Payment(ctx, retrytype.ID(m.Action), counter.Caller)
			if err != nil && !errs.IsNotFound(err) {
				return body, err
			}
			if p.Amount > 0 { // it exists, and is not the placeholder for a voided idempotency key
				body.Action, body.AcceptedAt, body.Payment = &m.Version, &m.At, new(p.View())
				return body, nil
			}
		}
		switch {
		case len(marks) == actionsPage:
			after = marks[actionsPage-1]
		case body.Counter == 0:
			return body, errs.NotFound("this device has sent no payment with a Device-Action header")
		default:
			return body, nil
		}
	}
}
