package sim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// Message is an HTTP request on its way to the API.
type Message struct {
	// Label names it in the trace: "A1".
	Label string
	// Path is the path with its query; Method defaults to POST, the Content-Type to JSON.
	Method, Path string
	Token, Key   string
	Header       http.Header
	Body         []byte
	// Queued is how long it waits between the balancer's stamp and the node.
	Queued time.Duration
	// stamps and remote are the balancer's.
	stamps []string
	remote string
}

// Reply is an answer of the API.
type Reply struct {
	Status int
	Header http.Header
	Body   []byte
	// At is when the server had written it, Began when it saw the request.
	At, Began time.Duration
}

// recorder is the server's end of one exchange.
type recorder struct {
	header http.Header
	status int
	body   []byte
}

func (r *recorder) Header() http.Header { return r.header }

func (r *recorder) WriteHeader(status int) {
	if r.status == 0 && status >= 200 {
		r.status = status
	}
}

func (r *recorder) Write(b []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	r.body = append(r.body, b...)
	return len(b), nil
}

// answerBy lets a handler answer the message. The request's context never ends.
func (m Message) answerBy(h http.Handler) (Reply, error) {
	r, err := http.NewRequestWithContext(background, cmp.Or(m.Method, http.MethodPost), m.Path, bytes.NewReader(m.Body))
	if err != nil {
		return Reply{}, fmt.Errorf("sim: %w", err)
	}
	r.Host, r.RemoteAddr, r.RequestURI = "api", m.remote, m.Path
	maps.Copy(r.Header, m.Header.Clone())
	r.Header.Set("Content-Type", cmp.Or(r.Header.Get("Content-Type"), "application/json"))
	if m.Token != "" {
		r.Header.Set("Authorization", "Bearer "+m.Token)
	}
	if m.Key != "" {
		r.Header.Set("Idempotency-Key", m.Key)
	}
	for _, stamp := range m.stamps { // behind a router's
		r.Header.Add(deadline.HeaderRequestStart, stamp)
	}
	rec := &recorder{header: http.Header{}}
	h.ServeHTTP(rec, r)
	return Reply{Status: cmp.Or(rec.status, http.StatusOK), Header: rec.header, Body: rec.body}, nil
}

// paymentText is what requests and answers say of a payment, and of a refund.
type paymentText struct {
	ID, State string
	OrderID   string `json:"order_id"`
	PaymentID string `json:"payment_id"`
	Amount    int64
}

// readPayment reads a text about a payment or a refund; false when it is no object with
// these members.
func readPayment(text []byte) (p paymentText, ok bool) {
	err := json.Unmarshal(text, &p)
	return p, err == nil
}
