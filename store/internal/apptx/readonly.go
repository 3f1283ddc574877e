package apptx

// This file handles nested transactions that the application has declared read-only. A repository ends
// one with "defer Rollback()", also after a success. That must not undo what the rest of the application has
// done meanwhile on the same connection, such as starting a job.

import (
	"context"
	"slices"
)

// use is [Scope.locked] for work that a rollback could undo.
func (s *Scope) use(ctx context.Context, f func(context.Context, *transaction) error) error {
	return s.locked(ctx, func(ctx context.Context, t *transaction) error {
		if err := s.skipOuterWork(ctx); err != nil {
			return err
		}
		if err := f(ctx, t); err != nil {
			return err
		}

		for _, open := range t.scopes {
			if open.readOnly && !s.isWithin(open) {
				open.overtaken = true
			}
		}
		return nil
	})
}

// skipOuterWork moves the point to which a read-only scope rolls back to the present. Its next statement
// may fail or write, and must then be undone alone.
func (s *Scope) skipOuterWork(ctx context.Context) error {
	t := s.tx
	isInnermost := t.scopes[len(t.scopes)-1] == s
	if !isInnermost || !s.hasOnlyRead() {
		return nil
	}

	t.marks.keepSince(s.savepoint)
	if !s.overtaken {
		return nil
	}

	name, err := t.setSavepoint(ctx)
	if err != nil {
		return err
	}
	s.undoTo, s.overtaken, s.shared = name, false, false
	return nil
}

// noteUpdate records a write of the library through s. Only read-only scopes track those: in any other, a job
// or an event belongs to the writes beside it, and is undone with them.
func (t *transaction) noteUpdate(s *Scope) {
	for _, open := range t.scopes {
		switch {
		case !open.readOnly:
		case s.isWithin(open):
			open.wrote = true
		default:
			open.shared = true
		}
	}
}

// hasOnlyRead reports whether s and the open scopes after it are read-only, and have kept to that.
func (s *Scope) hasOnlyRead() bool {
	inner := s.tx.scopes[slices.Index(s.tx.scopes, s):]
	return !slices.ContainsFunc(inner, func(open *Scope) bool { return !open.readOnly || open.wrote })
}

// isWithin reports whether s is outer, or was begun through it.
func (s *Scope) isWithin(outer *Scope) bool {
	return s == outer || s.parent != nil && s.parent.isWithin(outer)
}
