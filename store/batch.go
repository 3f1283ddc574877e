package store

import (
	"context"
	"errors"
	"sync"
)

// Batch runs the decisions of many callers one after the other over the same rows, in one
// transaction, each with its own verdict: a refusal undoes its own changes only.
type Batch struct {
	ops  []Op
	errs []error
	tx   *Tx
}

// NewBatch returns a batch of operations.
func NewBatch(ops []Op) *Batch { return &Batch{ops: ops, errs: make([]error, len(ops))} }

// Op is the whole batch as one operation.
func (b *Batch) Op() Op {
	all := Op{Wait: ShortWait, Decide: b.decide}
	for _, op := range b.ops {
		all.Reads = append(all.Reads, op.Reads...)
	}
	return all
}

func (b *Batch) decide(tx *Tx) error {
	var more missing
	for i, op := range b.ops {
		asked, err := tx.tryCaught(op)
		more, b.errs[i] = append(more, asked...), err
	}
	if more != nil {
		panic(more)
	}
	b.tx, tx.refused = tx, nil // the last one's refusal is not the batch's
	return nil
}

// Err is the verdict of the operation with index i, once the batch is committed. For a Panicked its
// caller is to panic with the same value.
func (b *Batch) Err(i int) error { return b.errs[i] }

// Panicked is the verdict of a decision that panicked.
type Panicked struct{ Value any }

// Error hides the value, which its caller gets.
func (Panicked) Error() string { return "store: the decision panicked" }

// tryCaught is try for a decision in company, whose panic is its caller's alone.
func (tx *Tx) tryCaught(op Op) (more missing, err error) {
	defer func() {
		if p := recover(); p != nil {
			more, err = nil, Panicked{p}
		}
	}()
	return tx.try(op)
}

// Guesser is a driver for which a round trip costs more than a wrong guess.
type Guesser interface {
	// Guess writes all in one trip, if every row is as it was guessed: absent, or of the version
	// OldVersion(). Otherwise it writes nothing: ErrRaced.
	Guess(ctx context.Context, writes []Write) error
}

// Guess decides those operations of the batch that can rest on rows that this process has just
// written, or that are expected to be absent, and gives what they write. Every guessed row is
// among that, so that the write itself finds out. sure tells which operations are decided.
func (b *Batch) Guess(on *Instance, recent *Recent) (writes []Write, sure []bool) {
	tx := &Tx{cells: map[Key]*cell{}, on: on, hopeful: true, guess: recent.row}
	sure = make([]bool, len(b.ops))
	for i, op := range b.ops {
		decide := op.Decide
		op.Decide = func(tx *Tx) error {
			if err := decide(tx); err != nil {
				return err
			}
			for _, c := range tx.guessed {
				if !c.dirty || c.now == nil {
					return errUnsure
				}
			}
			return nil
		}
		more, err := tx.tryCaught(op)
		sure[i] = more == nil && err == nil
	}
	b.tx = tx
	return tx.writes(), sure
}

var errUnsure = errors.New("store: a guessed row is not written")

// Landed lets recent remember what the batch has written.
func (b *Batch) Landed(recent *Recent) { recent.keep(b.tx) }

// Recent holds the newest rows that this process wrote to versioned tables, and how well guesses
// that rest on them do. The zero Recent is ready. Safe for concurrent use.
type Recent struct {
	mu           sync.Mutex
	fresh, older map[Key]Row
	wrong, pause int
}

const recentRows = 4096

func (r *Recent) row(k Key) Row {
	r.mu.Lock()
	defer r.mu.Unlock()
	if row, ok := r.fresh[k]; ok {
		return row
	}
	return r.older[k]
}

func (r *Recent) keep(tx *Tx) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range tx.changed {
		if !c.key.Table.Versioned() {
			continue
		}
		if r.fresh == nil || len(r.fresh) >= recentRows {
			r.fresh, r.older = make(map[Key]Row, recentRows), r.fresh
		}
		r.fresh[c.key] = c.now
	}
}

// Trusted reports whether guesses were right lately. After a wrong one they pause, for longer
// each time: in a storm of repeats every key is known to somebody.
func (r *Recent) Trusted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pause--
	return r.pause < 0
}

// Learn notes whether a guess was right.
func (r *Recent) Learn(right bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if right {
		r.wrong = 0
		return
	}
	r.wrong = min(r.wrong+1, 6)
	r.pause = 1 << r.wrong
}
