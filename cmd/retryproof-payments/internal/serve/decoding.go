package serve

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/stream"
	pglog "github.com/retryproof/retryproof/patterns/stream/postgres"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// slot returns the configuration of the PostgreSQL replication slot from which merchants' daily
// totals are computed with --totals=decoding. The slot's name includes the database's random
// installation ID, because slot names are global to a PostgreSQL server.
func (s *service) slot() pglog.Config {
	return pglog.Config{
		URL:  cmp.Or(s.flags.DecodingURL, s.flags.Store),
		Slot: "retryproof_" + string(s.store.DB.ID()),
	}
}

// openDecoding sets up PostgreSQL logical decoding as the source of the ledger postings from which
// merchants' daily totals are computed. Every process monitors the replication slot, even one that
// is not currently computing the totals.
func (s *service) openDecoding(ctx context.Context) error {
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
	s.config.Totals.Source = &walSource{
		source: source,
		list:   ledger.NewFeed(s.store.DB),
		log:    s.log,
		clock:  clock.System(),
	}

	s.tasks = append(s.tasks, retryproof.Task{Name: "replication slot", RunOnce: slot.Watch(s.log), Interval: time.Minute})
	gauge(s.metrics, "retryproof_totals_slot_bytes", slot.Inspect,
		func(s pglog.Slot) float64 { return float64(s.RetainedBytes) })

	return nil
}

// sameDatabase returns an error unless slot (from --decoding-url) and store (from --store) connect
// to the same database. Another database's ledger postings would corrupt the merchants' daily
// totals.
func sameDatabase(ctx context.Context, slot, store pglog.Config) error {
	got, err := slot.Database(ctx)
	want, storeErr := store.Database(ctx)
	if err := cmp.Or(err, storeErr); err != nil || got == want {
		return err
	}
	return fmt.Errorf("--decoding-url connects to %s but --store connects to %s: both must use the same database",
		got, want)
}

// warnUnusedSlot logs a warning if the PostgreSQL replication slot of an earlier run with
// --totals=decoding still exists. An unread slot retains WAL until the disk is full.
func (s *service) warnUnusedSlot(ctx context.Context) {
	config := s.slot()
	if slot, err := config.Inspect(ctx); err == nil && slot.Status != "" {
		s.log.Warn("unused replication slot from --totals decoding will fill the database's disk; drop it with: "+
			"SELECT pg_drop_replication_slot('"+config.Slot+"')", "megabytes", slot.RetainedBytes>>20)
	}
}

// ledgerSchema is the PostgreSQL schema that holds the payment service's tables.
const ledgerSchema = "retryproof"

// staleAfter is the age beyond which a ledger posting read from the write-ahead log is ignored; the
// table of postings not yet in the merchants' daily totals is scanned instead. While the
// replication slot was idle, the totals may have been recomputed from the ledger. They would then
// include an old posting without recording its ID, and it would be counted twice.
const staleAfter = time.Minute

// walSource supplies ledger postings to the job that computes merchants' daily totals. Each posting
// is also inserted into a changes table, and walSource reads those inserts from PostgreSQL's
// write-ahead log (WAL).
//
// A row is deleted from that table once the saved totals include it, so the table always holds the
// postings that are not yet counted. It is scanned at each start, to cover postings made while no
// replication slot existed. A posting read from both the table and the WAL is deduplicated by its
// Ref.
type walSource struct {
	source *pglog.Source
	list   *ledger.Feed
	log    *slog.Logger
	clock  clock.Clock
	// at is the position in the write-ahead log that has been read so far. lost is the last
	// position that the replication slot could not resume from, which made Seek recreate the slot.
	// lost may come from another PostgreSQL server, so Confirm never passes it to the new slot.
	at, lost stream.Position
	// listing is true while Read scans the table of ledger postings not yet in the merchants' daily
	// totals, instead of reading PostgreSQL's write-ahead log.
	listing bool
}

// Seek implements stream.Source: it resumes reading the write-ahead log at the given position, and
// starts a scan of the table of ledger postings not yet in the merchants' daily totals. If the
// replication slot no longer has that position, Seek recreates the slot.
func (d *walSource) Seek(ctx context.Context, at stream.Position) error {
	d.at = at
	d.rescan()
	err := d.source.Seek(ctx, at)
	if err == nil || retrytype.CodeOf(err) != retrytype.CodePermanent {
		return err
	}

	d.log.Warn("replication slot no longer has the WAL needed for merchants' daily totals; "+
		"recreating the slot and reading the missed ledger postings from the database", "from", at)
	if err := d.source.Renew(ctx); err != nil {
		return err
	}

	d.at, d.lost = "", at
	return d.source.Seek(ctx, d.at)
}

func (d *walSource) rescan() {
	d.list.Restart()
	d.listing = true
}

// Read implements stream.Source: it returns up to limit ledger postings to add to the merchants'
// daily totals. They come from the table of postings not yet in those totals while a scan of it is
// in progress, and otherwise from PostgreSQL's write-ahead log.
func (d *walSource) Read(ctx context.Context, limit int) (out []stream.Event[ledger.Change], _ stream.Position, _ error) {
	add := func(c *ledger.Change) {
		out = append(out, stream.Event[ledger.Change]{
			ID:   c.Ref,
			At:   c.At,
			Data: *c,
		})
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
			out = append(out, stream.Event[ledger.Change]{At: row.At}) // only advances event time
			continue
		}
		c, err := d.list.Take(row.Data.Columns)
		if err != nil || d.clock.Now().Sub(row.At) > staleAfter {
			d.rescan()
			out = append(out, stream.Event[ledger.Change]{}) // makes the job checkpoint the position
			continue
		}
		add(c)
	}

	return out, at, err
}

// Confirm implements stream.Source. It is called once the saved daily totals of the merchants
// include every ledger posting read so far. It deletes those postings from the table of pending
// ones, and lets PostgreSQL discard its write-ahead log up to the position at.
func (d *walSource) Confirm(ctx context.Context, at stream.Position) error {
	if err := d.list.Confirm(ctx); err != nil || at == d.lost {
		return err
	}
	return d.source.Confirm(ctx, at)
}

// SetFence sets a check that must pass before postings are deleted from the table of ledger
// postings not yet in the merchants' daily totals. The payment service's check is that the saved
// totals (the checkpoint) that include those postings still exist. A database failover can lose
// both that checkpoint and the replication slot, leaving the table as the postings' only source.
func (d *walSource) SetFence(fence func(*store.Tx) error) { d.list.SetFence(fence) }
