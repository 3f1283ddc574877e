package serve

import (
	"log/slog"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/clitest"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// What the log gives late counts only if the list still has it: a recount may have counted the rest.
func TestTheLogGivesWhatIsNewAndTheListDecidesWhatIsOld(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := &site{flags: &Command{Store: clitest.FreshDatabase(t)}, metrics: newPromMetrics(), log: slog.New(slog.DiscardHandler)}
	defer s.close()
	must(s.openLedger(t.Context()))
	must(s.openDecoding(t.Context()))
	d := s.deps.Movements.(*decoded)
	times := clocktest.New(time.Now())
	d.clock = times
	at := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	post := func(ref string) payments.Movement {
		list := []ledger.Posting{{Account: payments.MerchantAccount("m 1"), Currency: "USD", Amount: -5, Ref: ref}, {Account: "transit", Currency: "USD", Amount: 5, Ref: ref}}
		must(s.ledger.DB.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error { return ledger.Post(tx, list, at) }}))
		return payments.Movement{Posting: list[0], At: at}
	}
	comesNext := func(want payments.Movement) {
		t.Helper()
		var got []payments.Movement
		for n := 0; n < 600 && got == nil; n++ {
			events, _, err := d.Read(t.Context(), 10)
			must(err)
			for _, e := range events {
				if e.ID != "" {
					got = append(got, e.Data)
				}
			}
		}
		if len(got) != 1 || got[0] != want {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
	must(d.Seek(t.Context(), ""))
	_, _, err := d.Read(t.Context(), 10) // the empty list
	must(err)
	empty := func() { clitest.SQL(t, s.flags.Store, "DELETE FROM retryproof."+ledger.ChangesTable) }
	fresh := post("fresh")
	empty()
	comesNext(fresh)
	post("recounted")
	empty()
	times.Advance(time.Hour)
	comesNext(post("waiting"))
}
