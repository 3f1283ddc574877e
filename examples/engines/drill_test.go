//go:build integration

package engines

import (
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/examples/engines/internal/payout"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

var full = flag.Bool("full", false, "run the tests at the size that the guide reports")

func TestDrill_PaysEachPayoutOnce(t *testing.T) {
	t.Parallel()
	servers := []string{"TEMPORAL_ADDRESS=" + testservice.Temporal(t), "NATS_URL=" + testservice.NATS(t)}
	bin := t.TempDir()
	if output, err := exec.Command("go", "build", "-ldflags=-s -w", "-o", bin, "./...").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	for _, engine := range []string{"river", "temporal", "jetstream"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			database := testservice.FreshPostgres(t)
			db, err := pgx.Connect(t.Context(), database)
			must(t, err)
			defer func() { _ = db.Close(t.Context()) }()

			d := &drill{T: t, db: db, bank: newProgram(t, bin, "bank"), payouts: 10, kills: 2}
			if *full {
				d.payouts, d.kills = 100, 10
			}
			d.bank.start("listening on", "-listen", "127.0.0.1:0")
			d.bankURL = "http://" + d.bank.logged("listening on")[0]
			env := []string{"DATABASE_URL=" + database, "BANK_URL=" + d.bankURL, "QUEUE=" + rand.Text()}
			d.worker = newProgram(t, bin, engine, append(env, servers...)...)

			d.submitAndKill()
			d.awaitEngine(engine)
			d.checkBooks()
		})
	}
}

type drill struct {
	*testing.T
	db           *pgx.Conn
	bank, worker *program
	bankURL      string

	payouts, kills int
	submitted      int
}

// submitAndKill submits the payouts in waves. In each, it kills the worker while the bank has a request open.
func (d *drill) submitAndKill() {
	kill := d.worker.start("ready")
	perWave := d.payouts / d.kills
	for wave := range d.kills {
		var args []string
		for i := wave * perWave; i < (wave+1)*perWave; i++ {
			arg := fmt.Sprintf("po_%d=1200", i)
			args = append(args, arg)
			if i%3 == 0 {
				args = append(args, arg)
			}
		}
		d.submitted += len(args)

		before := len(d.bank.logged("received"))
		d.worker.run(args...)
		eventually(d.T, "a request", func() bool { return len(d.bank.logged("received")) > before+perWave/3 })
		kill()
		kill = d.worker.start("ready")
	}
}

// awaitEngine waits until each payout has ended, and until the engine's own step has received the result.
func (d *drill) awaitEngine(engine string) {
	eventually(d.T, "the payouts", func() bool { return d.count("SELECT count(DISTINCT payout) FROM paid") == d.payouts })

	if engine == "jetstream" {
		// Messages are handled in order, so the rejection of this one shows that the duplicates are done.
		d.worker.run("po_0=999")
		eventually(d.T, "the reused key", func() bool { return len(d.worker.logged("not handled: this idempotency key")) > 0 })
		if got := d.count("SELECT count(*) FROM requests"); got != d.payouts {
			d.Errorf("Once has committed %d times, want %d", got, d.payouts)
		}
		return
	}

	d.worker.run("po_0=999", "too_much=2000000", "=1200")
	eventually(d.T, "the errors", func() bool {
		stopped := d.worker.logged("stopped:")
		return slices.Contains(stopped, "key-reused") && slices.Contains(stopped, "failed") &&
			slices.Contains(stopped, "key-missing")
	})

	// The engine now treats the declined payout as unpaid, so no operator may be asked to call it again.
	if got := d.count("SELECT count(*) FROM retryproof.operations WHERE needs_review = 1"); got != 0 {
		d.Errorf("the console lists %d failed payouts", got)
	}
	eventually(d.T, "the results", func() bool { return len(d.worker.logged("paid")) >= d.submitted })

	transfers := map[string]bool{}
	for _, t := range d.books() {
		transfers[t.Payout+" "+t.ID] = true
	}
	for _, result := range d.worker.logged("paid") {
		if !transfers[result] {
			d.Errorf("the step has received %q, which is not in the bank's books", result)
		}
	}
}

func (d *drill) count(query string) (n int) {
	must(d.T, d.db.QueryRow(d.Context(), query).Scan(&n))
	return n
}

func (d *drill) books() (books []payout.Transfer) {
	response, err := http.Get(d.bankURL + "/transfers")
	must(d.T, err)
	defer func() { _ = response.Body.Close() }()
	must(d.T, json.NewDecoder(response.Body).Decode(&books))
	return books
}

func (d *drill) checkBooks() {
	books := d.books()
	paid := map[string]bool{}
	for _, t := range books {
		paid[t.Payout] = true
	}

	doubled, unpaid := len(books)-len(paid), d.payouts-len(paid)
	lostRequests, lostReplies := len(d.bank.logged("lost request")), len(d.bank.logged("lost reply"))
	d.Logf("%d payouts, %d submissions, %d lost requests, %d lost replies, %d kills: %d doubled, %d unpaid",
		d.payouts, d.submitted, lostRequests, lostReplies, d.kills, doubled, unpaid)

	if doubled != 0 || unpaid != 0 {
		d.Errorf("the bank's books are wrong: %v", books)
	}
	if lostRequests != d.payouts/5 || lostReplies != d.payouts/5 {
		d.Error("the bank has not lost a fifth of the first requests and of their replies")
	}
	if got := d.count("SELECT count(*) FROM paid"); got != d.payouts {
		d.Errorf("Commit has run %d times, want %d", got, d.payouts)
	}
}
