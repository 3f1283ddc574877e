package serve

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/patterns/stream"
	pglog "github.com/retryproof/retryproof/patterns/stream/postgres"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
)

// slot is named after the ledger: the names of slots are those of a whole server.
func (s *site) slot() pglog.Config {
	return pglog.Config{URL: cmp.Or(s.flags.DecodingURL, s.flags.Store), Slot: "retryproof_" + string(s.ledger.DB.ID())}
}

// openDecoding has the totals read from PostgreSQL's log. Every process watches the slot, whichever has the job.
func (s *site) openDecoding(ctx context.Context) error {
	slot := s.slot()
	source, err := pglog.NewSource(slot)
	if err == nil && slot.URL != s.flags.Store {
		err = sameDatabase(ctx, slot, pglog.Config{URL: s.flags.Store})
	}
	if err == nil {
		err = slot.Prepare(ctx, ledgerSchema, ledger.ChangesTable)
	}
	if err != nil {
		return fmt.Errorf("--totals decoding: %w", err)
	}
	s.closers = append(s.closers, func() error { source.Close(); return nil })
	s.deps.Movements = &decoded{source: source, list: ledger.NewFeed(s.ledger.DB), log: s.log, clock: clock.System()}
	s.loops = append(s.loops, worker.Loop{Name: "replication slot", Step: slot.Watch(s.log), Idle: time.Minute})
	gauge(s.metrics, "retryproof_totals_slot_bytes", slot.Look, func(s pglog.Slot) float64 { return float64(s.Held) })
	return nil
}

// sameDatabase refuses the log of another ledger, whose postings would be counted here.
func sameDatabase(ctx context.Context, slot, store pglog.Config) error {
	got, err := slot.Database(ctx)
	want, storeErr := store.Database(ctx)
	if err := cmp.Or(err, storeErr); err != nil || got == want {
		return err
	}
	return fmt.Errorf("--decoding-url leads to %s and --store to %s: give both the same database", got, want)
}

// warnOfLeftSlot tells who has given up decoding of what is left of it.
func (s *site) warnOfLeftSlot(ctx context.Context) {
	config := s.slot()
	if slot, err := config.Inspect(ctx); err == nil && slot.Status != "" {
		s.log.Warn("the replication slot of --totals decoding is still there, and fills the database's disk when nobody reads it: "+
			"SELECT pg_drop_replication_slot('"+config.Slot+"')", "megabytes", slot.RetainedBytes>>20)
	}
}

// ledgerSchema is where store/postgres has its tables.
const ledgerSchema = "retryproof"

// staleAfter is from what age on a commit in the log is looked for in the list instead. A slot that nobody has read gives
// what may have been counted meanwhile: by a recount, which leaves no id behind.
const staleAfter = time.Minute

// decoded gives the totals what is inserted into the ledger's list of changes, from PostgreSQL's log.
//
// What a checkpoint has is removed from the list, as without decoding. So the list is always what the totals lack, and it is
// read once at each start: it has what was posted before there was a slot, or while the slot was lost. What then comes
// both ways is known by its ref.
type decoded struct {
	source *pglog.Source
	list   *ledger.Feed
	log    *slog.Logger
	clock  clock.Clock
	// at is behind what the log has given. lost is a position of the slot before, perhaps of another server.
	at, lost stream.Position
	// listing says that the list is being read, and the log waits.
	listing bool
}

// Seek implements stream.Source.
func (d *decoded) Seek(ctx context.Context, at stream.Position) error {
	d.at = at
	d.listAgain()
	err := d.source.Seek(ctx, at)
	if err == nil || retryproof.CodeOf(err) != retryproof.CodePermanent {
		return err
	}
	d.log.Warn("the replication slot has not kept the log, and is made anew; the totals take what they lack from the ledger", "from", at)
	if err := d.source.Renew(ctx); err != nil {
		return err
	}
	d.at, d.lost = "", at
	return d.source.Seek(ctx, d.at)
}

func (d *decoded) listAgain() {
	d.list.Restart()
	d.listing = true
}

// Read implements stream.Source.
func (d *decoded) Read(ctx context.Context, limit int) (out []stream.Event[payments.Movement], _ stream.Position, _ error) {
	add := func(c *ledger.Change) {
		out = append(out, stream.Event[payments.Movement]{ID: c.Ref, At: c.At, Data: payments.Movement{Posting: c.Posting, At: c.At}})
	}
	if d.listing {
		changes, err := d.list.Read(ctx, limit)
		for _, c := range changes {
			add(c)
		}
		d.listing = err != nil || len(changes) == limit
		return out, d.at, err
	}
	rows, at, err := d.source.Read(ctx, limit)
	d.at = at
	for _, row := range rows {
		if row.Data.Schema != ledgerSchema || row.Data.Table != ledger.ChangesTable {
			out = append(out, stream.Event[payments.Movement]{At: row.At}) // it only tells the time
			continue
		}
		c, err := d.list.Take(row.Data.Columns)
		if err != nil || d.clock.Now().Sub(row.At) > staleAfter {
			d.listAgain()
			out = append(out, stream.Event[payments.Movement]{}) // so that the job saves the position
			continue
		}
		add(c)
	}
	return out, at, err
}

// Confirm implements stream.Source.
func (d *decoded) Confirm(ctx context.Context, at stream.Position) error {
	if err := d.list.Confirm(ctx); err != nil || at == d.lost {
		return err
	}
	return d.source.Confirm(ctx, at)
}
