// Package testbed provides the temporary database and fake card processor for the tests.
package testbed

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/examples/orders"
)

// NewDatabase creates a database with the service's tables on a PostgreSQL server. drop closes the
// pool and deletes the database.
func NewDatabase(ctx context.Context, server string) (pool *pgxpool.Pool, drop func(), err error) {
	address, err := url.Parse(server)
	if err != nil || address.Scheme == "" {
		return nil, nil, errors.New("the PostgreSQL server address must be a postgres:// URL")
	}
	admin, err := pgxpool.New(ctx, server)
	if err != nil {
		return nil, nil, err
	}

	name := "orders_" + strings.ToLower(rand.Text())
	settings := address.Query()
	settings.Set("search_path", "public") // the test role has the same name as the library's schema
	address.Path, address.RawQuery = "/"+name, settings.Encode()
	if pool, err = pgxpool.New(ctx, address.String()); err != nil {
		admin.Close()
		return nil, nil, err
	}

	drop = func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()

		pool.Close()
		_, _ = admin.Exec(ctx, "DROP DATABASE "+name+" WITH (FORCE)")
		admin.Close()
	}
	if _, err = admin.Exec(ctx, "CREATE DATABASE "+name); err == nil {
		_, err = pool.Exec(ctx, orders.Schema)
	}
	if err != nil {
		drop()
		return nil, nil, err
	}
	return pool, drop, nil
}

// DeclinedAmount is the amount, in cents, that a [Processor] declines.
const DeclinedAmount = 4002

// Processor is a fake card processor that charges at most once per idempotency key.
type Processor struct {
	// AfterCharge, if set, runs between recording a charge and responding.
	AfterCharge func()

	charges sync.Map // charged amounts in cents, by idempotency key
}

// ServeHTTP creates a charge on POST, at most once per idempotency key, and looks one up on GET.
func (p *Processor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/charges/")
	if r.Method == http.MethodPost {
		var in orders.TopUp
		if json.NewDecoder(r.Body).Decode(&in) != nil || in.Amount == DeclinedAmount {
			w.WriteHeader(http.StatusPaymentRequired)
			return
		}

		key = r.Header.Get("Idempotency-Key")
		p.charges.LoadOrStore(key, in.Amount)
		if p.AfterCharge != nil {
			p.AfterCharge()
		}
	}

	if _, found := p.charges.Load(key); !found {
		http.NotFound(w, r)
		return
	}
	_ = json.NewEncoder(w).Encode(orders.Charge{ID: "ch_" + key})
}

// Charged returns the sum of all charges in cents.
func (p *Processor) Charged() (total int64) {
	for _, value := range p.charges.Range {
		amount, _ := value.(int64)
		total += amount
	}
	return total
}
