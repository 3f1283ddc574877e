package emulator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
)

// This file lets a test act as a cardholder, a bank or a user of the dashboard.

// CompleteChallenge ends the 3-D Secure challenge of the PaymentIntent with the given client secret,
// as the cardholder's browser would. After a failure, the PaymentIntent can be confirmed again.
func (c *Core) CompleteChallenge(ctx context.Context, clientSecret string, passed bool) error {
	id, _, _ := strings.Cut(clientSecret, "_secret_")
	return c.change(ctx, id, func(w *write) error {
		i := w.Intent
		switch {
		case clientSecret != i.clientSecret():
			return errors.New("emulator: the client secret does not match the PaymentIntent's")
		case i.Status != statusNeedsAction:
			return fmt.Errorf("emulator: %s has no open 3-D Secure challenge; its status is %s", id, i.status(w.now))
		case passed:
			c.authorize(w)
		default:
			c.decline(w, &decline{Code: codeAuthenticationFailure, Method: i.Method})
		}
		return nil
	})
}

// OpenDispute disputes a charge, withdraws the funds and returns the dispute's ID. payment is the
// ID of a PaymentIntent, or its payment_id metadata with or without the database ID prefix (ins_…).
// amount is in minor units and defaults to the part that is not refunded. A charge can be disputed
// once.
func (c *Core) OpenDispute(ctx context.Context, payment string, amount int64) (id string, err error) {
	err = c.change(ctx, c.intentOf(payment), func(w *write) error {
		i := w.Intent
		amount = cmp.Or(amount, i.Amount-i.refunded(w.now))
		switch {
		case i.status(w.now) != statusSucceeded || i.Dispute != nil:
			return fmt.Errorf("emulator: cannot dispute %s: it has no successful charge, or is already disputed", payment)
		case amount < 1 || amount > i.Amount:
			return fmt.Errorf("emulator: the disputed amount must be from 1 to %d", i.Amount)
		}

		c.openDispute(w, dispute{Amount: amount, Reason: "fraudulent", Status: disputeOpen, Created: w.now})
		id = i.Dispute.ID
		return nil
	})
	return id, err
}

// MoveDisputedFunds adds a balance transaction to an open dispute. A positive amount, in minor units,
// returns that much of the withdrawn funds, and a negative one withdraws returned funds again.
func (c *Core) MoveDisputedFunds(ctx context.Context, id string, amount int64) error {
	return c.changeDispute(ctx, id, func(w *write) error {
		// The withheld total must stay between 0 and the disputed amount.
		if d := w.Intent.Dispute; amount == 0 || amount > d.held() || amount < d.held()-d.Amount {
			return fmt.Errorf("emulator: cannot move %d: the dispute withholds %d of %d", amount, d.held(), d.Amount)
		}
		c.moveFunds(w, amount, w.now)
		return nil
	})
}

// CloseDispute closes an open dispute as won or lost by the merchant. If it is won, the funds that
// it still withholds are returned.
func (c *Core) CloseDispute(ctx context.Context, id string, won bool) error {
	return c.changeDispute(ctx, id, func(w *write) error {
		d := w.Intent.Dispute
		d.Status = disputeLost
		if won {
			d.Status = disputeWon
		}
		if won && d.held() > 0 {
			c.moveFunds(w, d.held(), w.now)
		}
		c.queueEvent(w, "charge.dispute.closed", w.Intent.renderDispute(), w.now)
		return nil
	})
}

// changeDispute calls f to modify a copy of the open dispute id, which is in the write's Intent.Dispute
// field, and then commits the write; see [Core.change]. It returns an error if the dispute is not open.
func (c *Core) changeDispute(ctx context.Context, id string, f func(*write) error) error {
	c.mu.Lock()
	intentID := cmp.Or(c.disputed[id], id)
	c.mu.Unlock()

	return c.change(ctx, intentID, func(w *write) error {
		i := w.Intent
		if i.Dispute == nil || i.Dispute.Status != disputeOpen {
			return fmt.Errorf("emulator: %s is not an open dispute", id)
		}
		i.Dispute = new(*i.Dispute)
		return f(w)
	})
}

// DashboardRefund imitates a refund made in Stripe's dashboard, which has no metadata, and returns
// its ID. payment is a PaymentIntent ID or its payment_id metadata. amount is in minor units and
// defaults to the part that is not refunded. Faults for [OperationRefund] apply to it.
func (c *Core) DashboardRefund(ctx context.Context, payment string, amount int64) (string, error) {
	form := url.Values{"payment_intent": {c.intentOf(payment)}}
	if amount != 0 {
		form.Set("amount", strconv.FormatInt(amount, 10))
	}

	resp, err := c.Do(ctx, Request{Method: http.MethodPost, Path: "/v1/refunds", Form: form})
	if err != nil {
		return "", err
	}
	if resp.Status != http.StatusOK {
		return "", fmt.Errorf("emulator: the refund was rejected with status %d: %s", resp.Status, resp.Body)
	}

	var refund struct{ ID string }
	err = json.Unmarshal(resp.Body, &refund)
	return refund.ID, err
}

// Balance returns the charges minus the refunds and the disputed funds, in minor units by upper-case
// currency. Pending refunds are deducted. There are no fees or payouts.
func (c *Core) Balance() map[string]int64 {
	balance := map[string]int64{}
	for _, charge := range c.Charges() {
		balance[strings.ToUpper(charge.Currency)] += charge.Amount - charge.Refunded - charge.Disputed
	}
	return balance
}

// intentOf returns the ID of the latest PaymentIntent whose payment_id metadata is payment. It
// returns payment unchanged if that is already a PaymentIntent ID or nothing matches.
func (c *Core) intentOf(payment string) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	// Search from the newest. The loop does not run if payment is a PaymentIntent's ID.
	for n := len(c.intentOrder) - 1; n >= 0 && c.intents[payment] == nil; n-- {
		i := c.intents[c.intentOrder[n].id]
		if _, id, _ := retrytype.CutInstallation(i.Metadata[referenceKey]); payment != "" &&
			(payment == id || payment == i.Metadata[referenceKey]) {
			return i.ID
		}
	}
	return payment
}

// change locks the PaymentIntent id and calls f, with c.mu held, to modify the copy in the
// write's Intent field. It then commits the write to the journal.
func (c *Core) change(ctx context.Context, id string, f func(*write) error) error {
	// Act as an API request would, so that the same lock keeps concurrent requests out.
	k := &call{route: route{operation: OperationCharge, objectID: id}}
	defer c.release(k)

	w := &write{call: k, writeRecord: &writeRecord{}, now: c.clock.Now()}
	plan := func() error {
		c.mu.Lock()
		defer c.mu.Unlock()

		if c.intents[id] == nil {
			return fmt.Errorf("emulator: no such payment or dispute: %q", id)
		}
		var fail *failure
		if w.Intent, fail = c.lockIntent(k); fail != nil {
			return errors.New("emulator: " + fail.Message)
		}
		return f(w)
	}
	if err := plan(); err != nil {
		return err
	}
	return c.commit(ctx, record{At: w.now, Write: w.writeRecord})
}

// controlBody is the JSON body of the POST /_emulator/ endpoints for challenges, disputes and
// refunds.
type controlBody struct {
	ClientSecret string `json:"client_secret"`
	Result       string `json:"result"`
	Payment      string `json:"payment"`
	Amount       int64  `json:"amount"`
	Status       string `json:"status"`
}

func (h *Handler) addControls() {
	h.control("POST /_emulator/challenges", func(r *http.Request, in controlBody) (string, error) {
		if in.Result != "pass" && in.Result != "fail" {
			return "", errors.New(`emulator: the 3-D Secure challenge's result must be "pass" or "fail"`)
		}
		id, _, _ := strings.Cut(in.ClientSecret, "_secret_")
		return id, h.core.CompleteChallenge(r.Context(), in.ClientSecret, in.Result == "pass")
	})
	h.control("POST /_emulator/disputes", func(r *http.Request, in controlBody) (string, error) {
		return h.core.OpenDispute(r.Context(), in.Payment, in.Amount)
	})
	h.control("POST /_emulator/disputes/{id}/funds", func(r *http.Request, in controlBody) (string, error) {
		return r.PathValue("id"), h.core.MoveDisputedFunds(r.Context(), r.PathValue("id"), in.Amount)
	})
	h.control("POST /_emulator/disputes/{id}/close", func(r *http.Request, in controlBody) (string, error) {
		if in.Status != disputeWon && in.Status != disputeLost {
			return "", errors.New(`emulator: the dispute's status must be "won" or "lost"`)
		}
		return r.PathValue("id"), h.core.CloseDispute(r.Context(), r.PathValue("id"), in.Status == disputeWon)
	})
	h.control("POST /_emulator/refunds", func(r *http.Request, in controlBody) (string, error) {
		return h.core.DashboardRefund(r.Context(), in.Payment, in.Amount)
	})
}

// control registers a /_emulator/ endpoint that calls do and responds with the ID of the object
// that do created or changed.
func (h *Handler) control(pattern string, do func(*http.Request, controlBody) (id string, err error)) {
	h.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		var in controlBody
		if err := readJSON(w, r, &in); err != nil {
			reject(w, fmt.Errorf("emulator: invalid JSON body: %w", err))
			return
		}

		id, err := do(r.WithContext(context.WithoutCancel(r.Context())), in)
		if err != nil {
			reject(w, err)
			return
		}
		writeJSON(w, http.StatusOK, conv.JSON(map[string]string{"id": id}))
	})
}
