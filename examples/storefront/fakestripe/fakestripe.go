// Package fakestripe imitates the part of Stripe that the storefront uses, with pages on which to pay.
// As at Stripe, idempotency keys last 24 hours, a 500 is replayed, the search lags, and objects are
// expanded only on request. It was written from Stripe's documents, and proves nothing about Stripe.
package fakestripe

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/stripe/stripe-go/v85"
)

// WebhookSecret signs the fake's webhooks.
const WebhookSecret = "whsec_fake"

// The ways to pay, as IDs of PaymentMethods.
const (
	Card           = "pm_card_visa"
	DeclinedCard   = "pm_card_chargeDeclined"
	ChallengedCard = "pm_card_threeDSecure2Required" // requires an action until [Server.Finish]
	BankDebit      = "pm_usBankAccount"              // is processing until [Server.Finish]
	UnverifiedBank = "pm_usBankAccount_unverified"   // completes a link, but requires an action
	SlowCard       = "pm_card_slow"                  // is processing until [Server.Finish], while its link stays open
)

const (
	keyLifetime = 24 * time.Hour
	searchLag   = 50 * time.Minute
)

// Server serves the API under /v1/, and the pages under /pay/. It is safe for concurrent use.
type Server struct {
	url        string
	webhookURL string
	mux        *http.ServeMux

	mu     sync.Mutex
	now    func() time.Time
	books  books
	file   string            // see [Server.KeepIn]
	owners map[string]string // the customer of each card from NewCard
	fault  Fault
}

// Intent is a PaymentIntent in the fake's books.
type Intent struct {
	ID       string
	Cents    int64
	Status   string // as at Stripe, such as "succeeded"
	Metadata map[string]string
	Refunded bool // in full

	// RefundRequests includes rejected requests, so that a test can notice a second refund.
	RefundRequests int

	Method        string
	Created       time.Time
	ReturnURL     string // empty if the intent belongs to a session
	Disputed      bool
	Refunds       []*refund
	RefundedCents int64
}

type session struct {
	Cents     int64
	Metadata  map[string]string // for its intent
	ReturnURL string
	Expires   time.Time
	Complete  bool
	Intent    *Intent
}

type refund struct {
	ID       string
	Cents    int64
	Metadata map[string]string
	Arrives  time.Time
	Failed   bool
}

// New returns a fake that browsers reach at url. After a direct charge or a payment on one of its
// pages, it sends one webhook to webhookURL. A test passes only a path, and delivers [Server.Webhook] itself.
func New(url, webhookURL string) *Server {
	s := &Server{
		url:        url,
		webhookURL: webhookURL,
		mux:        http.NewServeMux(),
		now:        time.Now,
		books:      books{Sessions: map[string]*session{}, Replies: map[string]storedReply{}},
		owners:     map[string]string{},
	}
	s.handle("POST /v1/checkout/sessions", s.createSession)
	s.handle("GET /v1/checkout/sessions/{id}", s.retrieveSession)
	s.handle("POST /v1/payment_intents", s.createIntent)
	s.handle("GET /v1/payment_intents/search", s.searchIntents)
	s.handle("GET /v1/payment_intents/{id}", s.retrieveIntent)
	s.handle("POST /v1/payment_intents/{id}/cancel", s.cancelIntent)
	s.handle("POST /v1/refunds", s.createRefund)
	s.handle("GET /v1/refunds", s.listRefunds)
	s.mux.HandleFunc("GET /pay/{id}", s.showPage)
	s.mux.HandleFunc("POST /pay/{id}", s.submitPage)
	return s
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.mux.ServeHTTP(w, r) }

// SetClock replaces time.Now for the expiry of keys and links, and for the lag of the search.
func (s *Server) SetClock(now func() time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now = now
}

// Fault is a way in which a POST ends with a 500, which is then replayed for its idempotency key.
type Fault int

// The faults for [Server.FailNext].
const (
	noFault Fault = iota
	WithoutEffect
	AfterEffect
)

// FailNext applies fault to the next POST that has a new idempotency key.
func (s *Server) FailNext(fault Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

// Intents returns a copy of the books, oldest first.
func (s *Server) Intents() []Intent {
	s.mu.Lock()
	defer s.mu.Unlock()

	var intents []Intent
	for _, intent := range s.books.Payments {
		intents = append(intents, *intent)
	}
	return intents
}

// NewCard returns the ID of a PaymentMethod that succeeds. If customer is empty, the card is like one
// that anyone can create with the publishable key, and can be charged in the name of any customer.
func (s *Server) NewCard(customer string) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	id := "pm_" + rand.Text()
	s.owners[id] = customer
	return id
}

// Pay submits an open Checkout Session, whose ID is the last element of its link. method is a way to
// pay, such as [Card]. It returns the ID of the PaymentIntent.
func (s *Server) Pay(sessionID, method string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	link := s.books.Sessions[sessionID]
	if link == nil || s.sessionStatus(link) != "open" {
		return "", fmt.Errorf("the link %s is not open", sessionID)
	}
	if firstStatus[method] == "" {
		return "", fmt.Errorf("%q is not a way to pay", method)
	}

	if link.Intent == nil {
		link.Intent = s.newIntent(link.Cents, link.Metadata)
	}
	if link.Intent.Status == "processing" {
		return "", fmt.Errorf("the link %s is being paid", sessionID)
	}
	link.Intent.confirm(method)
	link.Complete = method != DeclinedCard && method != SlowCard
	return link.Intent.ID, nil
}

// Waive completes an existing Checkout Session without a PaymentIntent, as a 100% coupon does.
func (s *Server) Waive(sessionID string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.books.Sessions[sessionID].Complete = true
}

// Confirm tries an existing payment again after a failure, as its buyer can with Stripe.js.
func (s *Server) Confirm(intentID, method string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	intent := s.intent(intentID)
	if intent.Status != "requires_payment_method" {
		return fmt.Errorf("the payment %s has the status %s", intentID, intent.Status)
	}
	intent.confirm(method)
	return nil
}

// Finish ends a challenge, or a payment that is processing.
func (s *Server) Finish(intentID string, succeed bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	intent := s.intent(intentID)
	if intent == nil {
		return fmt.Errorf("there is no payment %s", intentID)
	}
	if intent.Status != "requires_action" && intent.Status != "processing" {
		return fmt.Errorf("the payment %s has ended", intentID)
	}

	intent.Status = "requires_payment_method"
	if succeed {
		intent.Status = "succeeded"
	}
	return nil
}

// Refund refunds an existing payment in full, as support does in Stripe's dashboard.
func (s *Server) Refund(intentID string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	intent := s.intent(intentID)
	s.refund(intent, intent.Cents-intent.RefundedCents, nil)
}

// RefundPart is like [Server.Refund] for a part of the amount.
func (s *Server) RefundPart(intentID string, cents int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refund(s.intent(intentID), cents, nil)
}

// ReturnRefunds fails the refunds of an existing payment, as a bank can do days after their success.
func (s *Server) ReturnRefunds(intentID string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	intent := s.intent(intentID)
	intent.Refunded, intent.RefundedCents = false, 0
	for _, made := range intent.Refunds {
		made.Failed = true
	}
}

// Dispute charges an existing payment back, after which it cannot be refunded.
func (s *Server) Dispute(intentID string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.intent(intentID).Disputed = true
}

// Webhook returns the signed request that announces an existing payment's current status.
func (s *Server) Webhook(intentID string) *http.Request {
	s.mu.Lock()
	defer s.mu.Unlock()

	intent := s.intent(intentID)
	eventType := "payment_intent." + intent.Status
	if intent.Status == "requires_payment_method" {
		eventType = "payment_intent.payment_failed"
	}
	return s.Event(eventType, s.intentObject(intent, false))
}

// Event returns a signed webhook of any type, about the given object.
func (s *Server) Event(eventType string, about map[string]any) *http.Request {
	body, err := json.Marshal(object{
		"id":          "evt_" + rand.Text(),
		"object":      "event",
		"api_version": stripe.APIVersion,
		"type":        eventType,
		"data":        object{"object": about},
	})
	if err != nil {
		panic(err)
	}
	r, err := http.NewRequest(http.MethodPost, s.webhookURL, bytes.NewReader(body))
	if err != nil {
		panic(err)
	}

	signed := stripe.GenerateTestSignedPayload(&stripe.UnsignedPayload{Payload: body, Secret: WebhookSecret})
	r.Header.Set("Stripe-Signature", signed.Header)
	return r
}

func (s *Server) newIntent(cents int64, metadata map[string]string) *Intent {
	intent := &Intent{ID: "pi_" + rand.Text(), Cents: cents, Metadata: metadata, Created: s.now()}
	s.books.Payments = append(s.books.Payments, intent)
	return intent
}

func (s *Server) intent(id string) *Intent {
	for _, intent := range s.books.Payments {
		if intent.ID == id {
			return intent
		}
	}
	return nil
}

var firstStatus = map[string]string{
	Card:           "succeeded",
	DeclinedCard:   "requires_payment_method",
	ChallengedCard: "requires_action",
	BankDebit:      "processing",
	SlowCard:       "processing",
	UnverifiedBank: "requires_action",
}

func (intent *Intent) confirm(method string) {
	intent.Method = method
	intent.Status = firstStatus[method]
}

func (s *Server) refund(intent *Intent, cents int64, metadata map[string]string) *refund {
	made := &refund{ID: "re_" + rand.Text(), Cents: cents, Metadata: metadata}
	if intent.Method == BankDebit {
		made.Arrives = s.now().Add(24 * time.Hour)
	}

	intent.Refunds = append(intent.Refunds, made)
	intent.RefundedCents += cents
	intent.Refunded = intent.RefundedCents == intent.Cents
	return made
}

func (s *Server) sessionStatus(link *session) string {
	switch {
	case link.Complete, link.Intent != nil && link.Intent.Status == "succeeded":
		return "complete"
	case s.now().Before(link.Expires):
		return "open"
	}
	return "expired"
}
