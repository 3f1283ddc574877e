package store

import (
	"errors"
	"sync"
)

// batch runs several updates in sequence over one Tx. A failed update undoes only its own writes.
type batch struct {
	ops  []Op
	errs []error
	tx   *Tx
}

func newBatch(ops []Op) *batch { return &batch{ops: ops, errs: make([]error, len(ops))} }

// Op returns the batch as a single update.
func (b *batch) Op() Op {
	all := Op{Wait: ShortWait, Decide: b.decide}
	for _, op := range b.ops {
		all.Reads = append(all.Reads, op.Reads...)
	}
	return all
}

func (b *batch) decide(tx *Tx) error {
	var misses readMiss
	for i, op := range b.ops {
		keys, err := tx.tryRecover(op)
		misses, b.errs[i] = append(misses, keys...), err
	}
	if misses != nil {
		panic(misses)
	}
	tx.retained = true
	b.tx, tx.invalid = tx, nil // An invalid write in the last update must not fail the batch.
	return nil
}

// Err returns the result of update i. It is valid once the batch has committed.
func (b *batch) Err(i int) error { return b.errs[i] }

// panicError carries a panic from Decide back to the goroutine that called Update.
type panicError struct{ value any }

func (panicError) Error() string { return "store: Decide panicked" }

// tryRecover is like try, but converts a panic to an error so that the rest of the batch proceeds.
func (tx *Tx) tryRecover(op Op) (misses readMiss, err error) {
	defer func() {
		if p := recover(); p != nil {
			misses, err = nil, panicError{p}
		}
	}()
	return tx.try(op)
}

// Speculate runs the batch against cached rows without reading the database. It includes an update
// only if it succeeds and writes every row it read, so that the writes verify all assumptions.
func (b *batch) Speculate(instance *Instance, recent *rowCache) (writes []Write, included []bool) {
	tx := &Tx{instance: instance, assumeAbsent: true, cached: recent.row}
	included = make([]bool, len(b.ops))
	for i, op := range b.ops {
		decide := op.Decide
		op.Decide = func(tx *Tx) error {
			if err := decide(tx); err != nil {
				return err
			}
			for _, c := range tx.cachedReads {
				if !c.dirty || c.current == nil {
					return errUnverified
				}
			}
			return nil
		}
		misses, err := tx.tryRecover(op)
		included[i] = misses == nil && err == nil
	}
	b.tx = tx
	return tx.writes(), included
}

var errUnverified = errors.New("store: speculative read is not verified by a write")

// Committed adds the batch's rows to the cache.
func (b *batch) Committed(recent *rowCache) { recent.keep(b.tx) }

// rowCache holds the versioned rows that this process wrote most recently, in two generations, and
// tracks failed speculation. The zero value is ready for concurrent use.
type rowCache struct {
	mu              sync.Mutex
	fresh, older    map[Key]Row
	failures, pause int
}

const recentRows = 4096

func (r *rowCache) row(k Key) Row {
	r.mu.Lock()
	defer r.mu.Unlock()
	if row, ok := r.fresh[k]; ok {
		return row
	}
	return r.older[k]
}

func (r *rowCache) keep(tx *Tx) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range tx.changed {
		if !c.key.Table.Versioned() || c.key.Table.Sequence != "" { // the driver may have changed the key
			continue
		}
		if r.fresh == nil || len(r.fresh) >= recentRows {
			r.fresh, r.older = make(map[Key]Row, recentRows), r.fresh
		}
		r.fresh[c.key] = c.current
	}
}

// Trusted reports whether the next batch should speculate. It backs off exponentially after
// failures, because during a retry storm most keys already exist.
func (r *rowCache) Trusted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pause--
	return r.pause < 0
}

// Learn records whether a speculative write succeeded.
func (r *rowCache) Learn(succeeded bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if succeeded {
		r.failures = 0
		return
	}
	r.failures = min(r.failures+1, 6)
	r.pause = 1 << r.failures
}
