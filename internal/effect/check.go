package effect

import (
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// The checks refuse what can never be written, or found again, NotDone with CodeInvalid.
// Records call them before anything else.

// Check refuses a Begin without an id, an owner or a whole scope, and names that no store
// can keep.
func (b BeginParams) Check() error {
	if err := b.Scope.Valid(); err != nil {
		return err
	}
	if b.GuardID == "" || b.Owner == "" {
		return store.Invalid("the guard id or the owner is empty")
	}
	return checkNames(b.GuardID, b.Row, b.Owner, string(b.Fingerprint))
}

// Check refuses a takeover for the reasons of Begin's, and a state that no adopted guard has.
func (a TakeOverParams) Check() error {
	switch {
	case a.GuardID == "" || a.Owner == "":
		return store.Invalid("the guard id or the owner is empty")
	case a.To != Pending && a.To != Unknown:
		return store.Invalid("an adopted guard is PENDING or UNKNOWN")
	case !a.GuardOnly || a.Insert:
		if err := a.Scope.Valid(); err != nil {
			return err
		}
	}
	return checkNames(a.GuardID, a.Row, a.Owner, a.ClaimFrom, a.GuardFrom, string(a.Fingerprint))
}

// Check refuses a transition without an id, one that is fenced without its owner's token, a
// result that is too large, and a part that its own check refuses.
func (s TransitionParams) Check() error {
	switch {
	case s.ID == "":
		return store.Invalid("the guard id is empty")
	case s.Fenced && s.By == "":
		return store.Invalid("a fenced settlement needs its owner's token")
	case len(s.Result) > MaxResultBytes:
		return store.Invalid("the result is longer than 8 KiB")
	}
	if err := checkNames(s.ID, s.Row, s.By); err != nil {
		return err
	}
	for _, e := range []*Evidence{s.Evidence, s.Note} {
		if e == nil {
			continue
		}
		if err := e.Check(); err != nil {
			return err
		}
	}
	if s.Inbox != nil {
		if err := s.Inbox.Check(s.Now); err != nil {
			return err
		}
	}
	for _, e := range s.Events {
		if err := e.Check(); err != nil {
			return err
		}
	}
	return ledger.Check(s.Postings)
}

// checkNames checks a guard's id, its business row, when that can check itself, and texts.
func checkNames(id core.ID, row any, texts ...string) error {
	if err := core.CheckIDs("the guard id", string(id)); err != nil {
		return err
	}
	if r, ok := row.(interface{ Check() error }); ok {
		if err := r.Check(); err != nil {
			return err
		}
	}
	return core.CheckText("an owner or a fingerprint", texts...)
}
