package serve

import (
	"log/slog"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// A stale WAL record counts only if it is still in the changes table, because a recount may have
// included it already.
func TestDecoding_StaleRecordsUseChangesTable(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	s := &service{
		flags:   &Command{Store: testservice.FreshPostgres(t)},
		metrics: newPromMetrics(),
		log:     slog.New(slog.DiscardHandler),
	}
	defer s.close()

	must(s.openStore(t.Context()))
	must(s.openDecoding(t.Context()))
	d := s.config.Totals.Source.(*walSource)
	times := clocktest.New(time.Now())
	d.clock = times
	at := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	post := func(ref string) ledger.Change {
		posting := ledger.Posting{Account: payments.MerchantAccount("m 1"), Currency: "USD", Amount: -5, Ref: ref}
		must(s.store.DB.Update(t.Context(),
			store.Op{Decide: func(tx *store.Tx) error { return ledger.Post(tx, "transit", posting, at) }}))
		return ledger.Change{Posting: posting, At: at}
	}

	comesNext := func(want ledger.Change) {
		t.Helper()
		var got []ledger.Change
		for n := 0; n < 600 && got == nil; n++ {
			events, _, err := d.Read(t.Context(), 10)
			must(err)
			for _, e := range events {
				if e.ID != "" {
					got = append(got, e.Data)
				}
			}
		}

		if len(got) != 1 || got[0].Posting != want.Posting || !got[0].At.Equal(want.At) {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}

	must(d.Seek(t.Context(), ""))
	_, _, err := d.Read(t.Context(), 10) // initial scan of the empty table
	must(err)
	empty := func() { testservice.SQL(t, s.flags.Store, "DELETE FROM retryproof."+ledger.ChangesTable) }
	fresh := post("fresh")
	empty()
	comesNext(fresh)
	post("recounted")
	empty()
	times.Advance(time.Hour)
	comesNext(post("waiting"))
}
