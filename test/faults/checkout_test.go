//go:build integration && linux

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/examples/saga/emulators"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestDrill_CheckoutsEndPaidAndShippedOrUndone(t *testing.T) {
	t.Parallel()
	size := sizeOfDrills()
	tenth := size.checkouts / 10
	nextRelease := buildWithPackStep(t)
	s := startCheckoutShop(t, size.checkouts)

	for i := range size.kills {
		s.placeDuring(4*tenth/size.kills, func() {
			s.replicas[i%3].stop(syscall.SIGKILL)
			s.replicas[i%3].start()
		})
	}
	for _, p := range s.replicas {
		s.placeDuring(tenth, func() {
			p.stop(syscall.SIGTERM)
			p.args[0] = nextRelease
			p.start()
		})
	}

	dump := filepath.Join(t.TempDir(), "dump")
	s.placeDuring(tenth, func() { s.postgresTool("pg_dump", "--format", "custom", "--file", dump) })
	s.stock(s.unrestorable)
	s.placeDuring(tenth, func() {})
	s.awaitCharges()

	// The last orders are paid but not shipped, and the backup lacks them.
	s.carrierDown.Store(true)
	s.placeDuring(size.checkouts-s.placed, func() {})
	s.awaitCharges()

	restoredAt := s.restore(dump)
	for n := 9 * tenth; n < size.checkouts; n += 2 {
		must(t, s.customer(n)) // a late retry, whose key was lost too
	}

	var tally map[string]int
	await(t, "every checkout ends", 2*time.Second, func(ctx context.Context) (err error) {
		tally, err = s.audit(ctx)
		return err
	})
	t.Logf("%d checkouts and %d kills; %.0fs after the restore: %v", s.placed, size.kills, time.Since(restoredAt).Seconds(), tally)
	for _, name := range []string{"shipped", "declined", "refunded", "rebuilt", "conflict", "with the new step"} {
		if tally[name] == 0 {
			t.Errorf("no checkout counts as %q", name)
		}
	}
}

// checkoutShop is examples/saga on three replicas. Checkout n has its own item and price, which
// identify it in the stock and at the providers.
type checkoutShop struct {
	t        *testing.T
	database string
	db       *pgxpool.Pool
	replicas []*process
	operator *admin.Admin // set by connectOperator

	providers   *emulators.Providers
	calls       atomic.Int64 // that the providers have carried out
	carrierDown atomic.Bool

	customer     func(n int) error // places checkout n
	placed       int
	ids          []string
	lost         map[int]bool // the checkouts that the backup lacks
	unrestorable int          // the backup lacks its item too
}

const (
	unitsPerItem = 5
	basePrice    = 1000
)

func isDeclined(n int) bool      { return n%7 == 3 }
func isUndeliverable(n int) bool { return n%5 == 2 }

var checkoutBinary = builder("examples/saga")

func startCheckoutShop(t *testing.T, checkouts int) *checkoutShop {
	s := &checkoutShop{t: t, database: newDatabase(t), ids: make([]string, checkouts), unrestorable: checkouts * 8 / 10}
	s.customer = func(n int) error { return s.submit(n, time.Time{}) }
	s.db = connect(t, s.database)
	binary := checkoutBinary(t)
	addresses := []string{freeAddress(t), freeAddress(t), freeAddress(t)}

	var err error
	s.providers, err = emulators.Start(t.Context(), "http://"+addresses[0]+"/webhooks/carrier")
	must(t, err)
	t.Cleanup(s.providers.Close)
	gateway, smtpPort := s.startGateway(), strconv.Itoa(s.providers.SMTPPort)

	for _, address := range addresses {
		s.replicas = append(s.replicas, launch(t, &process{
			address: address,
			args:    []string{binary, "-listen", address, "-postgres", s.database, "-stripe", gateway, "-carrier", gateway, "-smtp-port", smtpPort},
			env:     []string{"STRIPE_KEY=" + emulators.StripeKey, "CARRIER_SECRET=" + emulators.CarrierSecret, "TMPDIR=" + t.TempDir()},
		}))
	}

	_, err = s.db.Exec(t.Context(), "CREATE TABLE packed (item text)")
	must(t, err)
	for n := range checkouts {
		if n != s.unrestorable {
			s.stock(n)
		}
	}
	return s
}

// buildWithPackStep builds the example with one more step before its last.
func buildWithPackStep(t *testing.T) string {
	const ship = `saga.Call("ship", ship),`
	const pack = `saga.Tx("pack", func(ctx context.Context, tx *sql.Tx, order *Order) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO packed VALUES ($1)", order.Item)
		return err
	}),`
	const example = "../../examples/saga"

	source, err := os.ReadFile(example + "/checkout.go")
	must(t, err)
	dir := t.TempDir()
	changed, overlay, binary := dir+"/checkout.go", dir+"/overlay.json", dir+"/checkout"
	must(t, os.WriteFile(changed, []byte(strings.Replace(string(source), ship, pack+ship, 1)), 0o600))
	must(t, os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {"checkout.go": %q}}`, changed), 0o600))

	build := exec.Command("go", "-C", example, "build", "-ldflags=-s -w", "-overlay", overlay, "-o", binary)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the next release: %v\n%s", err, output)
	}
	return binary
}

// startGateway delays the providers' replies, so that faults fall between a call and its commit.
func (s *checkoutShop) startGateway() string {
	target, err := url.Parse(s.providers.URL)
	must(s.t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	proxy.ModifyResponse = func(r *http.Response) error {
		if r.Request.Method == http.MethodPost {
			s.calls.Add(1)
			pause(r.Request.Context(), 200*time.Millisecond)
		}
		return nil
	}

	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/parcels" && s.carrierDown.Load() {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	s.t.Cleanup(gateway.Close)
	return gateway.URL
}

func (s *checkoutShop) stock(n int) {
	_, err := s.db.Exec(s.t.Context(), "INSERT INTO stock VALUES ($1, $2, $3)", strconv.Itoa(n), basePrice+n, unitsPerItem)
	must(s.t, err)
}

// placeDuring starts checkouts, and causes the incident while providers are being called.
func (s *checkoutShop) placeDuring(checkouts int, incident func()) {
	before, first := s.calls.Load(), s.placed
	s.placed += checkouts

	var customers sync.WaitGroup
	errs := make([]error, checkouts)
	for i := range checkouts {
		customers.Go(func() { errs[i] = s.customer(first + i) })
	}
	await(s.t, "the providers are called", 10*time.Millisecond, func(context.Context) error {
		return equal("enough calls", s.calls.Load()-before >= int64(checkouts), true)
	})

	incident()
	customers.Wait()
	must(s.t, errors.Join(errs...))
}

// submit tries one replica after another until checkout n is accepted.
func (s *checkoutShop) submit(n int, shipAt time.Time) error {
	card, address := "pm_card_visa", "1 Main St"
	if isDeclined(n) {
		card = "pm_card_chargeDeclined"
	}
	if isUndeliverable(n) {
		address = "Atlantis"
	}
	cart := fmt.Sprintf(`{"item":"%d","cents":%d,"card":%q,"address":%q,"ship_at":%q,"email":"%[1]d@example.com"}`,
		n, basePrice+n, card, address, shipAt.Format(time.RFC3339Nano))

	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	for try := n; ; try++ {
		r, err := request{url: s.replicas[try%3].url() + "/checkouts", key: fmt.Sprint("cart-", n), body: cart}.send(ctx)
		var accepted struct{ ID string }
		if r.status == http.StatusAccepted && json.Unmarshal(r.body, &accepted) == nil {
			s.ids[n] = accepted.ID
			return nil
		}

		pause(ctx, 250*time.Millisecond)
		if ctx.Err() != nil {
			return errors.Join(fmt.Errorf("checkout %d: %d %s", n, r.status, r.body), err)
		}
	}
}

// awaitCharges waits until every valid card so far is charged.
func (s *checkoutShop) awaitCharges() {
	await(s.t, "the cards are charged", 250*time.Millisecond, func(context.Context) error {
		effects := s.effects()
		for n := range s.placed {
			if !isDeclined(n) && effects[n].Charges == 0 {
				return fmt.Errorf("checkout %d is not charged", n)
			}
		}
		return nil
	})
}

func (s *checkoutShop) postgresTool(name string, args ...string) {
	command := exec.Command(testservice.Tool(s.t, name), append(args, "--dbname", s.database)...)
	if output, err := command.CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", name, err, output)
	}
}

// restore kills all replicas, and then follows
// https://github.com/retryproof/retryproof/blob/main/docs/library/restores.md.
func (s *checkoutShop) restore(dump string) time.Time {
	for _, p := range s.replicas {
		p.stop(syscall.SIGKILL)
	}
	s.postgresTool("pg_restore", "--clean", "--single-transaction", dump)

	restored := admin.Command{Kind: admin.Restored, Targets: []string{"dump"}, Actor: "alice", Reason: "drill"}
	s.connectOperator()
	actions, err := s.operator.Submit(s.t.Context(), restored)
	must(s.t, err)
	must(s.t, equal("recording the restore", actions[0].Status, admin.Done))
	restoredAt := time.Now()

	s.findLost()
	s.carrierDown.Store(false)
	for _, p := range s.replicas {
		p.start()
	}
	return restoredAt
}

func (s *checkoutShop) connectOperator() {
	db, err := postgres.New(s.t.Context(), s.db, postgres.Config{})
	must(s.t, err)
	s.t.Cleanup(func() { _ = db.Close() })
	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	must(s.t, err)
	s.operator = admin.New(client)
}
