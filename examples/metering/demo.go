package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
)

// demo builds the service, sends it some usage, and prints the books.
func demo(ctx context.Context, db database, dialect dialect, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}

	// Each run has new customers, so that it can use the database of an earlier run.
	suffix := "-" + strings.ToLower(rand.Text()[:4])
	g := &gateway{
		url:  "http://" + listener.Addr().String(),
		db:   db.Pool(),
		log:  log.New(out, "", 0),
		big:  "acme" + suffix,
		poor: "bolt" + suffix,
		sent: map[string]int64{},
	}
	g.cards = &fakeProvider{
		now:      time.Now,
		declines: func(customer string) bool { return customer == g.poor },
		losesReply: func(in topUp) bool {
			g.log.Printf("provider: handled a top-up of %d cents for %s, and lost the reply", in.Cents, in.Customer)
			return true
		},
	}

	client, err := retryproof.New(db, retryproof.Config{Service: "metering"})
	if err != nil {
		return err
	}
	s := &service{
		client:  client,
		cards:   provider{g.url + "/charges", &http.Client{Transport: new(http.Transport)}},
		email:   g.printEmail,
		now:     time.Now,
		dialect: dialect,
	}
	if err := s.setUp(); err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /usage", s.postUsage)
	mux.Handle("/charges", g.cards)
	server := &http.Server{Handler: mux, ReadTimeout: 30 * time.Second}
	go func() { _ = server.Serve(listener) }()
	defer func() { _ = server.Close() }()

	// A real service runs client.Run from the start. Here, it would close the past month before its usage.
	if err := g.sendPastMonth(ctx, *s); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return client.Run(ctx) })
	group.Go(func() error {
		defer cancel()
		return g.sendTodayAndReconcile(ctx)
	})
	return group.Wait()
}

// gateway sends the usage of two customers, and keeps its own count to compare with the service's.
type gateway struct {
	url       string
	db        *sql.DB
	log       *log.Logger
	cards     *fakeProvider
	big, poor string           // the second's card is declined
	sent      map[string]int64 // cents, by customer
	emails    atomic.Int64
}

// signedUp is so long ago that its month has ended in every zone.
var signedUp = time.Now().AddDate(0, 0, -33)

func (g *gateway) sendPastMonth(ctx context.Context, past service) error {
	past.now = func() time.Time { return signedUp }
	err := past.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		for id, zoneName := range map[string]string{g.big: "America/New_York", g.poor: "Europe/Berlin"} {
			zone, err := time.LoadLocation(zoneName)
			if err != nil {
				return err
			}
			if err := past.addCustomer(ctx, tx, id, zone, 2_000); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	batch := append(g.use(g.big, 450, signedUp), g.use(g.poor, 50, signedUp)...)
	return errors.Join(
		g.post(ctx, "500 records of a past month", batch),
		g.post(ctx, "the same again, as after a lost reply", batch),
		g.post(ctx, "100 of them, and 20 new ones", append(g.use(g.big, 20, signedUp), batch[:100]...)),
	)
}

func (g *gateway) sendTodayAndReconcile(ctx context.Context) error {
	if err := g.await(ctx, 1); err != nil { // the email about the decline
		return err
	}
	err := errors.Join(
		g.post(ctx, "10 late records of the closed month", g.use(g.big, 10, signedUp)),
		g.post(ctx, "300 records of today", g.use(g.big, 300, time.Now())),
		g.post(ctx, "5 records of the declined customer", g.use(g.poor, 5, time.Now())),
	)
	if err != nil {
		return err
	}

	// At midnight, today's records may have become yesterday's, which cause no warning.
	var warnings int64
	const countWarnings = `SELECT count(*) FROM customers WHERE id = $1 AND warned_on <> ''`
	if err := g.db.QueryRowContext(ctx, countWarnings, g.big).Scan(&warnings); err != nil {
		return err
	}
	if err := g.await(ctx, 1+warnings); err != nil {
		return err
	}
	return g.reconcile(ctx)
}

// use returns n new records.
func (g *gateway) use(customer string, n int, at time.Time) (batch []record) {
	for range n {
		r := record{Customer: customer, ID: rand.Text(), Units: 3, At: at}
		g.sent[customer] += price(r)
		batch = append(batch, r)
	}
	return batch
}

func (g *gateway) post(ctx context.Context, what string, batch []record) error {
	status, err := postBatch(ctx, g.url+"/usage", batch)
	if err != nil {
		return err
	}
	g.log.Printf("gateway: sent %s: %d", what, status)
	if status != http.StatusNoContent {
		return fmt.Errorf("the service responded with %d", status)
	}
	return nil
}

func postBatch(ctx context.Context, url string, batch []record) (status int, _ error) {
	body, err := json.Marshal(batch)
	if err != nil {
		return 0, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	return response.StatusCode, response.Body.Close()
}

func (g *gateway) printEmail(_ context.Context, n notice) error {
	g.log.Printf("email to %s: %s", n.Customer, n.Text)
	if n.Customer == g.big || n.Customer == g.poor {
		g.emails.Add(1)
	}
	return nil
}

// await waits until the top-ups have ended, the past months have closed and the emails are sent.
func (g *gateway) await(ctx context.Context, emails int64) error {
	const countBusy = `SELECT count(*) FROM customers WHERE id IN ($1, $2) AND (topping_up OR open_month < $3)`
	ended := signedUp.AddDate(0, 0, 31).UTC().Format(monthLayout)
	for {
		var busy int
		if err := g.db.QueryRowContext(ctx, countBusy, g.big, g.poor, ended).Scan(&busy); err != nil {
			return err
		}
		if busy == 0 && g.emails.Load() >= emails {
			return nil
		}
		if err := clock.System().Sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}

// reconcile prints the service's books beside those of the gateway and the provider.
func (g *gateway) reconcile(ctx context.Context) error {
	const books = `SELECT spent, paid,
		(SELECT coalesce(sum(cents), 0) FROM invoices WHERE customer = c.id),
		(SELECT coalesce(sum(cents), 0) FROM daily_totals WHERE customer = c.id AND invoice >= c.open_month)
		FROM customers AS c WHERE id = $1`

	table := tabwriter.NewWriter(g.log.Writer(), 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "\ncents\tsent\tspent\tinvoiced\tnext invoice\tcharged\tcredited\tbalance\t")
	agree := true
	for _, customer := range []string{g.big, g.poor} {
		var spent, paid, invoiced, open int64
		if err := g.db.QueryRowContext(ctx, books, customer).Scan(&spent, &paid, &invoiced, &open); err != nil {
			return err
		}
		sent := g.sent[customer]
		charged, _ := g.cards.charged(customer)
		agree = agree && spent == sent && invoiced+open == sent && paid == charged
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t\n", customer, sent, spent, invoiced, open, charged, paid, paid-spent)
	}
	if err := table.Flush(); err != nil {
		return err
	}

	if !agree {
		return errors.New("the books do not agree")
	}
	g.log.Print("The books agree.")
	return nil
}
