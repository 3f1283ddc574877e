package fakestripe

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

type object = map[string]any

type reply struct {
	Status int
	Body   object
}

type storedReply struct {
	Reply   reply
	Request string
	At      time.Time
}

func (s *Server) handle(pattern string, endpoint func(*http.Request) reply) {
	s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		r.Body = http.MaxBytesReader(w, r.Body, 1<<20)
		if err := r.ParseForm(); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}

		result := s.runOnce(r, endpoint)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(result.Status)
		_ = json.NewEncoder(w).Encode(result.Body)
	})
}

// runOnce follows https://docs.stripe.com/api/idempotent_requests.
func (s *Server) runOnce(r *http.Request, endpoint func(*http.Request) reply) reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Method == http.MethodPost {
		defer s.save()
	}

	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return endpoint(r)
	}

	request := r.URL.Path + "?" + r.Form.Encode()
	first, seen := s.books.Replies[key]
	if seen && s.now().Sub(first.At) < keyLifetime {
		if first.Request != request {
			return failure(http.StatusBadRequest, object{"type": "idempotency_error"})
		}
		return first.Reply
	}

	result := failure(http.StatusInternalServerError, object{"type": "api_error"})
	switch s.fault {
	case noFault:
		result = endpoint(r)
	case AfterEffect:
		endpoint(r)
	}
	s.fault = noFault
	s.books.Replies[key] = storedReply{result, request, s.now()}
	return result
}

func (s *Server) createSession(r *http.Request) reply {
	link := &session{
		Metadata:  nested(r, "payment_intent_data[metadata]"),
		ReturnURL: r.Form.Get("success_url"),
		Expires:   s.now().Add(24 * time.Hour),
	}
	for i := 0; r.Form.Has(fmt.Sprintf("line_items[%d][quantity]", i)); i++ {
		item := fmt.Sprintf("line_items[%d]", i)
		link.Cents += number(r, item+"[quantity]") * number(r, item+"[price_data][unit_amount]")
	}
	if r.Form.Has("expires_at") {
		link.Expires = time.Unix(number(r, "expires_at"), 0)
	}

	id := "cs_" + rand.Text()
	s.books.Sessions[id] = link
	return ok(object{"id": id, "status": "open", "url": s.url + "/pay/" + id})
}

func (s *Server) retrieveSession(r *http.Request) reply {
	id := r.PathValue("id")
	link := s.books.Sessions[id]
	if link == nil {
		return invalid(http.StatusNotFound, "resource_missing")
	}

	body := object{"id": id, "status": s.sessionStatus(link)}
	if link.Intent == nil {
		return ok(body)
	}
	body["payment_intent"] = link.Intent.ID
	if expands(r, "payment_intent") {
		body["payment_intent"] = s.intentObject(link.Intent, expands(r, "payment_intent.latest_charge"))
	}
	return ok(body)
}

func (s *Server) createIntent(r *http.Request) reply {
	method := r.Form.Get("payment_method")
	if owner, found := s.owners[method]; found {
		if owner != "" && owner != r.Form.Get("customer") {
			return invalid(http.StatusBadRequest, "parameter_invalid")
		}
		method = Card
	}
	if firstStatus[method] == "" {
		return invalid(http.StatusBadRequest, "resource_missing")
	}

	intent := s.newIntent(number(r, "amount"), nested(r, "metadata"))
	intent.ReturnURL = r.Form.Get("return_url")
	intent.confirm(method)
	go s.deliver(intent.ID)

	body := s.intentObject(intent, expands(r, "latest_charge"))
	if method == DeclinedCard {
		decline := object{"type": "card_error", "code": "card_declined", "payment_intent": body}
		return failure(http.StatusPaymentRequired, decline)
	}
	return ok(body)
}

func (s *Server) retrieveIntent(r *http.Request) reply {
	intent := s.intent(r.PathValue("id"))
	if intent == nil {
		return invalid(http.StatusNotFound, "resource_missing")
	}
	return ok(s.intentObject(intent, expands(r, "latest_charge")))
}

func (s *Server) searchIntents(r *http.Request) reply {
	parts := strings.Split(r.Form.Get("query"), "'") // metadata['NAME']:'VALUE'
	if len(parts) != 5 {
		return invalid(http.StatusBadRequest, "parameter_invalid")
	}
	name, value := parts[1], parts[3]

	found := []object{}
	for _, intent := range s.books.Payments {
		if intent.Metadata[name] == value && s.now().Sub(intent.Created) >= searchLag {
			found = append(found, s.intentObject(intent, expands(r, "data.latest_charge")))
		}
	}
	return ok(object{"object": "search_result", "data": found})
}

func (s *Server) cancelIntent(r *http.Request) reply {
	intent := s.intent(r.PathValue("id"))
	if intent == nil {
		return invalid(http.StatusNotFound, "resource_missing")
	}
	ofSession := intent.ReturnURL == ""
	if ofSession || !strings.HasPrefix(intent.Status, "requires_") {
		return invalid(http.StatusBadRequest, "payment_intent_unexpected_state")
	}

	intent.Status = "canceled"
	return ok(s.intentObject(intent, false))
}

func (s *Server) createRefund(r *http.Request) reply {
	intent := s.intent(r.Form.Get("payment_intent"))
	if intent == nil {
		return invalid(http.StatusBadRequest, "resource_missing")
	}

	intent.RefundRequests++
	switch {
	case intent.Status != "succeeded":
		return invalid(http.StatusBadRequest, "payment_intent_unexpected_state")
	case intent.Refunded:
		return invalid(http.StatusBadRequest, "charge_already_refunded")
	case intent.Disputed:
		return invalid(http.StatusBadRequest, "charge_disputed")
	}

	made := s.refund(intent, intent.Cents-intent.RefundedCents, nested(r, "metadata"))
	return ok(s.refundObject(made))
}

func (s *Server) listRefunds(r *http.Request) reply {
	found := []object{}
	intent := s.intent(r.Form.Get("payment_intent"))
	if intent != nil {
		for _, made := range slices.Backward(intent.Refunds) {
			found = append(found, s.refundObject(made))
		}
	}
	return ok(object{"object": "list", "data": found})
}

func (s *Server) intentObject(intent *Intent, expandCharge bool) object {
	body := object{
		"id":       intent.ID,
		"object":   "payment_intent",
		"amount":   intent.Cents,
		"status":   intent.Status,
		"metadata": intent.Metadata,
	}

	switch intent.Status {
	case "requires_action":
		redirect := object{"url": s.url + "/pay/" + intent.ID}
		body["next_action"] = object{"type": "redirect_to_url", "redirect_to_url": redirect}
	case "requires_payment_method":
		body["last_payment_error"] = object{"type": "card_error", "code": "card_declined"}
	case "succeeded":
		chargeID := "ch_" + strings.TrimPrefix(intent.ID, "pi_")
		body["latest_charge"] = chargeID
		if expandCharge {
			body["latest_charge"] = object{"id": chargeID, "refunded": intent.Refunded, "amount_refunded": intent.RefundedCents}
		}
	}
	return body
}

func (s *Server) refundObject(r *refund) object {
	status := "succeeded"
	if s.now().Before(r.Arrives) {
		status = "pending"
	}
	if r.Failed {
		status = "failed"
	}
	return object{"id": r.ID, "amount": r.Cents, "status": status, "metadata": r.Metadata}
}

func ok(body object) reply { return reply{http.StatusOK, body} }

func failure(status int, details object) reply { return reply{status, object{"error": details}} }

func invalid(status int, code string) reply {
	return failure(status, object{"type": "invalid_request_error", "code": code})
}

func number(r *http.Request, name string) int64 {
	n, _ := strconv.ParseInt(r.Form.Get(name), 10, 64)
	return n
}

// nested returns the parameters of the form name[KEY], by key.
func nested(r *http.Request, name string) map[string]string {
	values := map[string]string{}
	for parameter := range r.Form {
		if key, found := strings.CutPrefix(parameter, name+"["); found {
			values[strings.TrimSuffix(key, "]")] = r.Form.Get(parameter)
		}
	}
	return values
}

func expands(r *http.Request, field string) bool {
	for _, path := range nested(r, "expand") {
		if path == field || strings.HasPrefix(path, field+".") {
			return true
		}
	}
	return false
}
