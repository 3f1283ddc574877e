package fakestripe

import (
	"fmt"
	"html/template"
	"log/slog"
	"net/http"
	"time"
)

var pageTemplate = template.Must(template.New("").Parse(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="data:,">
<title>Fake Stripe</title>
<style>
  body { font: 1rem/1.5 system-ui, sans-serif; max-width: 32rem; margin: 3rem auto; padding: 0 1rem; background: #eef; }
  button { font: inherit; padding: .6rem 1rem; }
</style>
<main>
  <h1>{{if .Challenge}}3-D Secure{{else}}Checkout{{end}}</h1>
  <p>This page stands in for Stripe. No real money moves.</p>
  <form method="post">
    <button id="approve" name="approve" value="yes">Pay {{.Amount}}</button>
    <button id="decline">Let the bank decline</button>
  </form>
  <p><a href="{{.ReturnURL}}">Back to the shop</a></p>
</main>
</html>`))

// page is the form of a Checkout Session, or the challenge of a PaymentIntent.
type page struct {
	Challenge bool
	Amount    string
	ReturnURL string
}

func (s *Server) page(id string) (p page, found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if link := s.sessions[id]; link != nil {
		return page{Amount: dollars(link.cents), ReturnURL: link.returnURL}, true
	}
	if intent := s.intent(id); intent != nil {
		return page{Challenge: true, Amount: dollars(intent.Cents), ReturnURL: intent.returnURL}, true
	}
	return page{}, false
}

func dollars(cents int64) string { return fmt.Sprintf("$%d.%02d", cents/100, cents%100) }

func (s *Server) showPage(w http.ResponseWriter, r *http.Request) {
	p, found := s.page(r.PathValue("id"))
	if !found {
		http.NotFound(w, r)
		return
	}
	_ = pageTemplate.Execute(w, p)
}

func (s *Server) submitPage(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	p, found := s.page(id)
	if !found {
		http.NotFound(w, r)
		return
	}

	r.Body = http.MaxBytesReader(w, r.Body, 1<<20)
	intentID, err := s.submit(id, p, r.FormValue("approve") == "yes")
	if err == nil { // otherwise the payment has ended, as after a double click
		s.deliver(intentID)
	}
	http.Redirect(w, r, p.ReturnURL, http.StatusSeeOther)
}

func (s *Server) submit(id string, p page, approve bool) (intentID string, err error) {
	switch {
	case p.Challenge:
		return id, s.Finish(id, approve)
	case approve:
		return s.Pay(id, Card)
	}
	return s.Pay(id, DeclinedCard)
}

func (s *Server) deliver(intentID string) {
	client := http.Client{Timeout: time.Minute}
	response, err := client.Do(s.Webhook(intentID))
	if err != nil {
		slog.Warn("fake Stripe: a webhook was not delivered", "error", err)
		return
	}
	_ = response.Body.Close()
}
