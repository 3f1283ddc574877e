package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Inherited is what [DetachCopy] would discard, in all services of a database.
type Inherited struct {
	Services []string `json:"services"`

	// Operations counts the calls, jobs, sagas, steps and undos that are unfinished or listed as failed.
	Operations int `json:"operations"`

	// Actions counts the queued operator actions.
	Actions int `json:"actions"`

	// Rows counts the rows to delete by table, such as "outbox_events". Empty tables are omitted.
	Rows map[string]int `json:"rows"`
}

// InspectCopy returns what [DetachCopy] would discard. It changes nothing.
func InspectCopy(ctx context.Context, db store.DB) (Inherited, error) {
	services, err := manifest.Services(ctx, db)
	if err != nil {
		return Inherited{}, err
	}
	operations, err := engine.Inherited(ctx, db)
	if err != nil {
		return Inherited{}, err
	}
	actions, err := control.QueuedActions(ctx, db)
	if err != nil {
		return Inherited{}, err
	}

	rows := map[string]int{}
	err = eachDiscarded(ctx, db, func(keys []store.Key) error {
		rows[keys[0].Table.Name] += len(keys) // the keys of a batch all belong to one table
		return nil
	})
	return Inherited{Services: services, Operations: len(operations), Actions: len(actions), Rows: rows}, err
}

// DetachCopy makes a copy of a database, such as production's dump in staging, a separate installation,
// and returns its new ID. Never use it on a database that replaces the original: its work would be lost.
//
// In every service, unfinished operations become VOID without running a hook or an undo, and queued
// actions fail. Waiting events, messages and dead letters are deleted. Finished requests are still
// replayed. actor and reason are for the audit log.
//
// Give the copy its own broker, key store and provider credentials. On the original's broker, it takes
// events that the original then never handles.
//
// It fails with CodeInProgress if a replica is running. Finding that out takes up to 90 seconds if one
// has run on the database, or its original, in the last five minutes. After any other error, call it
// again before the service starts. Close db afterwards, because it still has the former ID.
func DetachCopy(ctx context.Context, db store.DB, actor, reason string) (retrytype.InstallationID, error) {
	if err := control.CheckAudit(actor, reason); err != nil {
		return "", err
	}

	running, err := manifest.RunningService(ctx, db, clock.System())
	if err != nil {
		return "", err
	}
	if running != "" {
		return "", &retrytype.Error{
			Outcome: retrytype.NotDone,
			Code:    retrytype.CodeInProgress,
			Message: fmt.Sprintf("service %q is running on this database", running),
			Hint:    "check that this is the copy, and stop its replicas",
		}
	}

	// Replace the installation ID last, because the keys sent to providers are derived from it. If this
	// function is interrupted, the operations that it has not discarded yet still have their old keys.
	var renewed store.Instance
	err = core.RecordCopy(ctx, db, func() error {
		if err := discardInherited(ctx, db, actor, reason); err != nil {
			return err
		}
		if err := auditCopy(ctx, db, actor, reason); err != nil {
			return err
		}
		return store.ReplaceID(ctx, db, &renewed)
	})
	return renewed.ID(), err
}

// discardInherited ends the work that a copied database has inherited from its original: it fails the
// queued actions, ends the unfinished operations, and deletes the waiting events, messages and dead
// letters.
func discardInherited(ctx context.Context, db store.DB, actor, reason string) error {
	now := clock.System().Now()
	if err := control.EndInherited(ctx, db, now); err != nil {
		return err
	}

	operations, err := engine.Inherited(ctx, db)
	if err != nil {
		return err
	}
	note := engine.NewAction(actor, "discarded, because this database is a copy: "+reason, now)
	if err := engine.EndInherited(ctx, db, operations, note); err != nil {
		return err
	}

	return eachDiscarded(ctx, db, func(keys []store.Key) error {
		// The keys of a batch all belong to one table.
		table := store.Table[store.Row]{Schema: keys[0].Table}
		return db.Update(ctx, store.Op{Name: "admin.copied", Now: now, Decide: func(tx *store.Tx) error {
			for _, key := range keys {
				table.Drop(tx, key.Values()...)
			}
			return nil
		}})
	})
}

// auditCopy prepares each service for the new installation ID, and records that in its audit log.
func auditCopy(ctx context.Context, db store.DB, actor, reason string) error {
	services, err := manifest.Services(ctx, db)
	if err != nil {
		return err
	}

	for _, name := range services {
		a, err := Open(ctx, db, name)
		if err != nil {
			return err
		}
		action := &control.Action{Kind: control.Copied, Target: string(db.ID()), Actor: actor, Reason: reason}
		err = a.service.Audit(ctx, action, func() error { return a.service.Manifest.ResetKeys(ctx) })
		if err != nil {
			return err
		}
	}
	return nil
}

// history lists the library's tables that a copy keeps. It empties the others, so the work in a table
// that is added later is not inherited by mistake.
var history = []string{
	"identities", "manifests", "operations", "operation_evidence", "operator_actions", "inbox", "schedule_marks",
}

// eachDiscarded calls f with the keys of the rows that a copy deletes, in non-empty batches of one table.
func eachDiscarded(ctx context.Context, db store.DB, f func([]store.Key) error) error {
	for _, table := range retryproof.Tables() {
		if slices.Contains(history, table.Name) {
			continue
		}

		list := store.List{Table: table, Limit: engine.ScanPage, MaxBlob: 1} // only the keys are needed
		for {
			rows, err := db.List(ctx, list)
			if err != nil {
				return err
			}
			if len(rows) == 0 {
				break
			}

			var keys []store.Key
			for _, row := range rows {
				keys = append(keys, table.Of(row))
			}
			if err := store.InParts(keys, f); err != nil {
				return err
			}
			list.After = keys[len(keys)-1].Values()
		}
	}
	return nil
}
