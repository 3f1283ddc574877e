package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytest"
)

// testDatabases return the address of an empty database. The build tag integration adds PostgreSQL.
var testDatabases = map[string]func(testing.TB) string{
	"sqlite": func(testing.TB) string { return ":memory:" },
}

// testZones has the customers of every test. The card of "poor" is declined.
var testZones = map[string]string{"acme": "America/New_York", "bolt": "Europe/Berlin", "poor": "Asia/Kolkata"}

const testCap = 1_000

// fixture is a service on a clock that the test advances. That starts on 2026-10-20 at 12:00 UTC.
type fixture struct {
	*retrytest.Env[*sql.Tx]
	*books
	service *service
	cards   *fakeProvider

	mu     sync.Mutex
	emails []notice
}

func eachDatabase(t *testing.T, test func(*testing.T, *fixture)) {
	for name, address := range testDatabases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newFixture(t, address(t)))
		})
	}
}

func newFixture(t *testing.T, address string) *fixture {
	db, dialect := openWithSchema(t, address)
	config := retryproof.Config{Clock: clocktest.New(utc("2026-10-20 12:00")), Timeout: time.Minute}
	f := &fixture{Env: retrytest.New(t, db, config), books: &books{t: t, db: db.Pool()}}

	f.cards = newFakeProvider(f.Now)
	server := httptest.NewServer(f.cards)
	t.Cleanup(server.Close)

	f.service = &service{
		client:  f.Client,
		cards:   provider{server.URL, server.Client()},
		email:   f.email,
		now:     f.Now,
		dialect: dialect,
	}
	must(t, f.service.setUp())
	addCustomers(t, f.service)
	return f
}

func openWithSchema(t testing.TB, address string) (database, dialect) {
	db, dialect, err := open(t.Context(), address)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	tables, _ := dialect(schema, nil)
	_, err = db.Pool().ExecContext(t.Context(), tables)
	must(t, err)
	return db, dialect
}

func newFakeProvider(now func() time.Time) *fakeProvider {
	return &fakeProvider{
		now:        now,
		declines:   func(customer string) bool { return strings.HasPrefix(customer, "poor") },
		losesReply: func(topUp) bool { return false },
	}
}

func addCustomers(t testing.TB, s *service) {
	must(t, s.client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
		for id, zoneName := range testZones {
			zone, err := time.LoadLocation(zoneName)
			if err != nil {
				return err
			}
			if err := s.addCustomer(ctx, tx, id, zone, testCap); err != nil {
				return err
			}
		}
		return nil
	}))
}

func (f *fixture) email(_ context.Context, n notice) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.emails = append(f.emails, n)
	return nil
}

// wantEmails runs the work that is due, and checks the number of all emails so far.
func (f *fixture) wantEmails(want int) {
	f.t.Helper()
	f.Drain()
	if len(f.emails) != want {
		f.t.Errorf("got the emails %v, want %d", f.emails, want)
	}
}

func (f *fixture) advanceTo(at string) { f.Advance(utc(at).Sub(f.Now())) }

func (f *fixture) post(body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	f.service.postUsage(w, usageRequest(body))
	return w
}

// send posts a batch that must be acknowledged. It is safe for concurrent use.
func (f *fixture) send(batch ...record) {
	f.t.Helper()
	if w := f.post(encode(batch...)); w.Code != http.StatusNoContent {
		f.t.Errorf("got %d %s, want 204", w.Code, w.Body)
		return
	}
	f.acknowledge(batch)
}

// wantRejected posts a batch that must get a 400 whose detail contains name.
func (f *fixture) wantRejected(body, name string) {
	f.t.Helper()
	w := f.post(body)
	problem, _ := idempotency.ParseProblem(w.Body.Bytes())
	if w.Code != http.StatusBadRequest || !strings.Contains(problem.Detail, name) {
		f.t.Errorf("got %d %s, want a 400 that names %s", w.Code, w.Body, name)
	}
}

// books compares the database with the records that were acknowledged.
type books struct {
	t  testing.TB
	db *sql.DB

	mu           sync.Mutex
	acknowledged map[[2]string]record
}

func (b *books) acknowledge(batch []record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.acknowledged == nil {
		b.acknowledged = map[[2]string]record{}
	}
	for _, r := range batch {
		b.acknowledged[[2]string{r.Customer, r.ID}] = r
	}
}

type sums = map[string]int64

// reconcile checks that the books have each acknowledged record once, and nothing else.
func (b *books) reconcile(cards *fakeProvider) {
	b.t.Helper()
	invoiceOf := map[string]string{}
	for key := range b.sums(`SELECT invoice || ' ' || customer || ' ' || id, 1 FROM records`) {
		invoice, name, _ := strings.Cut(key, " ")
		invoiceOf[name] = invoice
	}

	stored, spent, paid, units, cents, invoices := sums{}, sums{}, sums{}, sums{}, sums{}, sums{}
	for _, r := range b.acknowledged {
		zone, err := time.LoadLocation(testZones[r.Customer])
		must(b.t, err)
		day, invoice := r.At.In(zone).Format(time.DateOnly), invoiceOf[r.Customer+" "+r.ID]
		if invoice < day[:len(monthLayout)] {
			b.t.Errorf("%+v is on the invoice %q, before its day %s", r, invoice, day)
		}

		stored[r.Customer+" "+r.ID] = r.Units
		spent[r.Customer] += price(r)
		units[r.Customer+" "+invoice+" "+day] += r.Units
		cents[r.Customer+" "+invoice+" "+day] += price(r)
		invoices[r.Customer+" "+invoice] += price(r)
	}
	for customer := range testZones {
		paid[customer], _ = cards.charged(customer)
	}

	b.want(`SELECT customer || ' ' || id, units FROM records`, stored)
	b.want(`SELECT id, spent FROM customers`, spent)
	b.want(`SELECT id, paid FROM customers`, paid)
	b.want(`SELECT customer || ' ' || invoice || ' ' || day, units FROM daily_totals`, units)
	b.want(`SELECT customer || ' ' || invoice || ' ' || day, cents FROM daily_totals`, cents)
	b.want(`SELECT customer || ' ' || month, cents FROM invoices UNION ALL
		SELECT customer || ' ' || invoice, daily_totals.cents FROM daily_totals JOIN customers ON id = customer
		WHERE invoice >= open_month`, invoices)
}

// want compares the sums of a query with want. A missing name counts as 0.
func (b *books) want(query string, want sums) {
	b.t.Helper()
	got := b.sums(query)
	names := maps.Clone(got)
	maps.Copy(names, want)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if got[name] != want[name] {
			b.t.Errorf("%s\n%s: got %d, want %d", query, name, got[name], want[name])
			return
		}
	}
}

// sums runs a query that selects a name and a number, and adds the numbers up by name.
func (b *books) sums(query string) sums {
	b.t.Helper()
	rows, err := b.db.QueryContext(b.t.Context(), query)
	must(b.t, err)
	defer func() { _ = rows.Close() }()

	result := sums{}
	for rows.Next() {
		var name string
		var n int64
		must(b.t, rows.Scan(&name, &n))
		result[name] += n
	}
	must(b.t, rows.Err())
	return result
}

func (b *books) exec(statement string, args ...any) {
	b.t.Helper()
	_, err := b.db.ExecContext(b.t.Context(), statement, args...)
	must(b.t, err)
}

func used(customer, id string, units int64, at time.Time) record {
	return record{Customer: customer, ID: id, Units: units, At: at}
}

func encode(batch ...record) string {
	text, _ := json.Marshal(batch) // these fields always encode
	return string(text)
}

func usageRequest(body string) *http.Request {
	return httptest.NewRequest(http.MethodPost, "/usage", strings.NewReader(body))
}

func utc(text string) time.Time {
	at, err := time.Parse("2006-01-02 15:04", text)
	if err != nil {
		panic(err)
	}
	return at
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
