package core

import (
	"context"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// Lineage returns the driver's lineage of db: a string that changes when the database may have
// lost commits, as in a failover. It returns "" if the driver has no method Lineage.
func Lineage(db any) string {
	if db, ok := As[interface{ Lineage() string }](db); ok {
		return db.Lineage()
	}
	return ""
}

// loadSeparator precedes the part of a lineage that only the load of a dump changes.
const loadSeparator = "#"

// NewLineage returns the lineage of a driver that can tell a failover, which changes primary, from the
// load of a dump, which changes load.
func NewLineage(primary string, load int64) string {
	return primary + loadSeparator + strconv.FormatInt(load, 10)
}

// Reloaded reports whether a dump was loaded between two lineages.
func Reloaded(before, after string) bool {
	_, loadBefore, known := strings.Cut(before, loadSeparator)
	_, loadAfter, _ := strings.Cut(after, loadSeparator)
	return known && loadBefore != loadAfter
}

// ReloadAdvice lists what an operator can state about tables that were loaded from a dump.
const ReloadAdvice = "run 'retryproof admin restored' if this is a backup that replaces the database, " +
	"'retryproof admin copied' if it is a copy for staging or development, " +
	"or 'retryproof admin moved' if it was moved with every commit"

// RecordCopy calls detach, a function that gives the copied database db its own installation ID. Some
// drivers reject all writes after a dump has been loaded. For those, detach runs through the driver's
// method RecordCopy, which allows its writes.
func RecordCopy(ctx context.Context, db any, detach func() error) error {
	type sealed interface {
		RecordCopy(context.Context, func() error) error
	}
	if db, ok := As[sealed](db); ok {
		return db.RecordCopy(ctx, detach)
	}
	return detach()
}

// sealedAfterLoad is a driver that rejects all writes after a dump has been loaded, until an operator has
// stated what the database is.
type sealedAfterLoad interface {
	RecordRestore(context.Context) error
}

// AwaitsOperatorAfterLoad reports whether the driver of db takes no write after the load of a dump until
// [RecordRestore] or [RecordCopy] is called.
func AwaitsOperatorAfterLoad(db any) bool {
	_, ok := As[sealedAfterLoad](db)
	return ok
}

// RecordRestore tells the driver of db that a restore is complete. Only the drivers that cannot detect
// this themselves have a method RecordRestore. For the others, it does nothing.
func RecordRestore(ctx context.Context, db any) error {
	if db, ok := As[sealedAfterLoad](db); ok {
		return db.RecordRestore(ctx)
	}
	return nil
}

type lineageKey struct{}

type pinnedLineage struct {
	db      any
	lineage string
}

// PinLineage returns a copy of ctx that remembers the current [Lineage] of db. Call it before reading
// work from db, so that [CheckLineage] can detect a failover after that read.
func PinLineage(ctx context.Context, db any) context.Context {
	return context.WithValue(ctx, lineageKey{}, pinnedLineage{db: db, lineage: Lineage(db)})
}

// CheckLineage returns an error if the database of [PinLineage] has failed over, because the new primary may
// not have the transaction that created the work. Call it inside the transaction that does the work.
func CheckLineage(ctx context.Context) error {
	pinned, _ := ctx.Value(lineageKey{}).(pinnedLineage)
	if pinned.lineage == "" || pinned.lineage == Lineage(pinned.db) {
		return nil
	}
	return retrytype.Reject(retrytype.CodeUnavailable, "the database has failed over since it was read", nil)
}
