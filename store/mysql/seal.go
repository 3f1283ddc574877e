package mysql

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// A dump is loaded one complete table after another, in the order of their names. In between, some
// tables are old and some are new, and a used idempotency key can look unused. Nothing in those tables
// shows that the load has begun, or that it has ended.
//
// So the store keeps a seal, one row that a dump cannot reproduce. It has a FLOAT of seven digits, and
// the server prints a FLOAT with six. Replication and physical backups copy it exactly. The name of its
// table sorts first, so a load breaks the seal before it touches any other table.
//
// Every transaction reads the seal before it commits, which also makes the load wait for that commit.
// Once the seal is broken, nothing commits until an operator records the restore. That makes a new seal,
// with a new lineage.
//
// Replaying the binary log after a load would make that row exact again. So a process that finds the seal
// broken adds a second row, the mark, which keeps it broken for processes that start later.
//
// Vitess has no seal, because a transaction there cannot read from a second shard.

// The two values of an intact seal. See [database.renewSeal] for why there are two.
const (
	probe      = "1234567"
	otherProbe = "7654321"
	sealIntact = "probe IN (" + probe + ", " + otherProbe + ")"
)

const (
	renewSealEvery = time.Minute
	markSealEvery  = time.Second // a load may not have reached the seal's row yet, or may begin again
)

// A seal is the content of sqltable.Seal. A missing row is the zero value.
type seal struct {
	lineage int64
	intact  bool
}

var errSealBroken = sqltable.Misconfigured(
	"mysql: the database has been emptied or loaded from a dump, and may be incomplete",
	"when the load has finished, "+core.ReloadAdvice+"; "+
		"to begin with no data instead, drop the store's tables and migrate",
	nil,
)

var errResealed = retrytype.Reject(retrytype.CodeUnavailable, "mysql: a restore has just been recorded", nil)

var errOtherInstallation = store.Invalid("mysql: the tables now belong to another installation; restart to use them")

// RecordRestore states that the load of a dump is complete. Until then, the stores of all processes
// reject every write with CodeMisconfigured. The action admin.Restored calls it, so use that instead.
func (s *Store) RecordRestore(ctx context.Context) error {
	d := s.db
	// The seal is the row that a loaded dump breaks. There is none on Vitess, or with
	// Config.SkipSchemaCheck.
	if d.seal.Load() == nil {
		return nil
	}

	if err := d.replaceSeal(ctx); err != nil {
		return err
	}
	return d.loadSeal(ctx)
}

// RecordCopy calls detach, which turns a loaded dump into a separate installation. After the load
// of a dump every write is rejected, so RecordCopy lets this store write while detach runs. If
// detach succeeds, it lets all processes write again. admin.DetachCopy calls it, so use that
// instead.
func (s *Store) RecordCopy(ctx context.Context, detach func() error) error {
	d := s.db
	d.detaching.Store(true)
	defer d.detaching.Store(false)

	if err := detach(); err != nil {
		return err
	}
	// The seal is the row that a loaded dump breaks. There is none on Vitess, or with
	// Config.SkipSchemaCheck.
	if d.seal.Load() == nil {
		return nil
	}
	return d.replaceSeal(ctx)
}

// replaceSeal lets the database accept writes again after the load of a dump. It writes an intact
// seal (row 1) with a new lineage, and deletes row 2, which marked the old seal as broken.
func (d *database) replaceSeal(ctx context.Context) error {
	replace := fmt.Sprintf("REPLACE INTO %s VALUES (1, %d, %s)", d.sealTable(), newLineage(), probe)
	unmark := "DELETE FROM " + d.sealTable() + " WHERE id = 2"
	return d.writeSeal(ctx, replace, unmark)
}

func newLineage() int64 { return 1 + int64(entropy.System().Uint64()>>2) }

func (d *database) sealTable() string { return d.dialect.Name(sqltable.Seal) }

// openSeal loads the seal, the row that reveals a loaded dump, when the store is opened. A new
// database, which has no installation ID yet, first gets a seal. A broken seal is no error here,
// because the operator's command that records the restore needs an open store.
func (d *database) openSeal(ctx context.Context) error {
	id, err := store.Identity(ctx, d, "installation")
	if err != nil {
		return err
	}
	if id != "" {
		d.renewSeal(ctx)
		return d.loadSeal(ctx)
	}

	insert := fmt.Sprintf("INSERT IGNORE INTO %s VALUES (1, %d, %s)", d.sealTable(), newLineage(), probe)
	if err := d.writeSeal(ctx, insert); err != nil {
		return err
	}
	return d.loadSeal(ctx)
}

// loadSeal refreshes the store's copy of the seal, the row that reveals a loaded dump.
func (d *database) loadSeal(ctx context.Context) error {
	ctx, cancel := d.bound(ctx, 0)
	defer cancel()

	c, err := d.acquire(ctx, "")
	if err != nil {
		return err
	}
	defer c.release(ctx)
	return c.followSeal(ctx)
}

// checkSeal returns an error if a dump has been loaded, or a restore recorded, since e began. It
// finds out from the seal, a row that loading a dump breaks and that recording the restore
// replaces. The check is skipped if the store keeps no seal, and during [Store.RecordCopy].
func (e *executor) checkSeal(ctx context.Context) error {
	if e.seal == nil || e.db.detaching.Load() {
		return nil
	}
	found, err := e.readSeal(ctx, "")
	if err != nil {
		return err
	}
	if found.intact && found == *e.seal {
		return nil
	}

	// Update the store's copy, so that a retry succeeds if the new seal is intact.
	if err := e.followSeal(ctx); err != nil {
		return err
	}
	if !e.db.seal.Load().intact {
		return errSealBroken
	}
	return errResealed
}

// followSeal brings the store's copy of the seal up to date. The seal is a row that loading a dump
// breaks. Recording the restore replaces it with an intact one that has a new lineage, a random
// number.
func (e *executor) followSeal(ctx context.Context) error {
	known := e.db.seal.Load()
	found, err := e.readSeal(ctx, " LOCK IN SHARE MODE") // the transaction's snapshot may be older
	if err != nil {
		return err
	}

	switch {
	case known == nil: // the first read
	case !found.intact:
		found.lineage = known.lineage // the lineage changes when the restore is recorded
	case found.lineage == known.lineage:
		// A broken seal stays broken. Replaying the binary log after a load makes it look intact.
		return nil
	default:
		// A restore was recorded. Accept it only if the dump came from this installation.
		if err := e.checkInstallation(ctx); err != nil {
			return err
		}
	}

	e.db.seal.CompareAndSwap(known, &found)
	if !found.intact {
		// Wake maintainSeal, which stores that the seal is broken.
		select {
		case e.db.sealBroke <- struct{}{}:
		default:
		}
	}
	return nil
}

// readSeal reads the seal, the row that reveals a loaded dump. A missing row counts as broken.
// suffix is a locking clause, or empty.
func (e *executor) readSeal(ctx context.Context, suffix string) (seal, error) {
	query := "SELECT id, lineage, " + sealIntact + " FROM " + e.db.sealTable() +
		" WHERE " + e.db.onPrimary() + " ORDER BY id" + suffix
	rows, err := e.scan(ctx, sqltable.Seal, query)
	if err != nil || len(rows) == 0 {
		return seal{}, err
	}

	// A second row, if there is one, marks the seal as broken and takes precedence.
	last := rows[len(rows)-1]
	lineage, intact := last[1].Int, last[2].Int == 1 // in the order of the SELECT
	return seal{lineage: lineage, intact: intact}, nil
}

// checkInstallation returns an error unless the restored tables have this store's installation ID. The
// keys sent to providers are derived from that ID. If the dump came from another database, this process
// would keep deriving keys from the old ID, while processes that start later use the dump's.
func (e *executor) checkInstallation(ctx context.Context) error {
	t := e.db.table(store.Identities)
	q := newQuery("SELECT ", t.columns, " FROM ", t.name, " WHERE `value` = ")
	q.value(store.S(e.db.ID()))

	rows, err := e.scan(ctx, t.Schema, q.add(" LOCK IN SHARE MODE").String())
	if err != nil {
		return err
	}
	if len(rows) == 0 {
		return errOtherInstallation
	}
	return nil
}

// renewSeal switches an intact seal, the row that reveals a loaded dump, between its two valid
// values. A replica that was seeded from a dump begins with a broken seal, and gets an intact one
// by replicating this change.
func (d *database) renewSeal(ctx context.Context) {
	// Lock the row with NOWAIT, so that the update fails instead of waiting. SERIALIZABLE transactions
	// lock this row when they read it, and they would all queue behind a waiting update.
	lock := "SELECT id FROM " + d.sealTable() + " WHERE id = 1 FOR UPDATE NOWAIT"
	update := fmt.Sprintf("UPDATE %s SET probe = %s + %s - probe WHERE id = 1 AND %s",
		d.sealTable(), probe, otherProbe, sealIntact)
	_ = d.writeSeal(ctx, lock, update) // maintainSeal tries again later.
}

// markSeal records in the database that the seal, the row that reveals a loaded dump, is broken. It
// inserts row 2 as a mark, so that processes that start later see a broken seal even if replaying the
// binary log makes row 1 look intact again.
//
// lineage identifies the seal that was found broken. If a recorded restore has since replaced it with
// an intact seal of another lineage, markSeal inserts nothing.
func (d *database) markSeal(ctx context.Context, lineage int64) {
	lock := "SELECT id FROM " + d.sealTable() + " WHERE id = 1 FOR UPDATE"
	mark := fmt.Sprintf("INSERT IGNORE INTO %[1]s SELECT 2, lineage, 0 FROM %[1]s WHERE id = 1 AND (lineage = %d OR NOT %s)",
		d.sealTable(), lineage, sealIntact)
	_ = d.writeSeal(ctx, lock, mark) // maintainSeal tries again later.
}

// maintainSeal looks after the seal, the row that reveals a loaded dump, until ctx is canceled. It
// periodically rewrites an intact seal, which repairs replicas that were seeded from a dump. While
// the seal is broken, it keeps storing that fact for the processes that start later.
func (d *database) maintainSeal(ctx context.Context) {
	for d.seal.Load() != nil && ctx.Err() == nil {
		if known := d.seal.Load(); !known.intact {
			d.markSeal(ctx, known.lineage)
			_ = clock.System().Sleep(ctx, markSealEvery)
			continue
		}

		select {
		case <-time.After(renewSealEvery):
			d.renewSeal(ctx)
		case <-d.sealBroke:
		case <-ctx.Done():
		}
	}
}

// writeSeal commits statements that change the seal, the row that reveals a loaded dump. Unlike
// every other transaction, this one does not require the seal to be intact.
func (d *database) writeSeal(ctx context.Context, statements ...string) error {
	ctx, cancel := d.bound(ctx, d.config.LockTimeout)
	defer cancel()

	c, err := d.acquire(ctx, "")
	if err != nil {
		return err
	}
	s := session{c}
	defer s.Abort(ctx)

	c.seal = nil // Commit then skips the check.
	c.setTimeout("innodb_lock_wait_timeout", d.config.LockTimeout)
	c.setTimeout("lock_wait_timeout", d.config.LockTimeout)

	// Under READ COMMITTED, the binary log records the changed row rather than the statement, so
	// replicas receive the row's exact value.
	if err := c.begin(ctx, store.ReadCommitted); err != nil {
		return err
	}
	if err := c.execAll(ctx, statements); err != nil {
		return err
	}
	return c.Commit(ctx, nil)
}
