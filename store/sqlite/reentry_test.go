package sqlite_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

// case 75: a call from inside a transaction would wait for the one connection for ever, and
// everybody else with it.
func TestACallFromInsideATransactionIsRefusedAtOnce(t *testing.T) {
	t.Parallel()
	for name, path := range map[string]string{"file": t.TempDir() + "/db", "memory": ":memory:"} { // order: each by itself
		s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, Tables: inbox.Tables(), Migrate: true, BusyTimeout: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = s.Close() }()
		forget := func() error { _, err := inbox.In(s).Apply(t.Context(), note); return err }
		err = s.Transact(t.Context(), store.TxOptions{}, func(context.Context, *sql.Tx) error {
			if again := s.Transact(t.Context(), store.TxOptions{}, func(context.Context, *sql.Tx) error { return nil }); retryproof.CodeOf(again) != retryproof.CodeInvalid {
				t.Errorf("%s: a transaction inside one: got %v, want a refusal", name, again)
			}
			return forget()
		})
		if retryproof.OutcomeOf(err) != retryproof.NotDone || retryproof.CodeOf(err) != retryproof.CodeInvalid {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
		if err := forget(); err != nil {
			t.Errorf("%s: afterwards: got %v", name, err)
		}
	}
}

var note = inbox.Apply{Key: core.InboxKey{Consumer: "c", Source: "s", EventID: "e"}, Now: time.Unix(1, 0)}

// case 75: nor does a transaction wait for ever for somebody who waits for it.
func TestATransactionThatWaitsForAnotherCallEnds(t *testing.T) {
	t.Parallel()
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: ":memory:", Tables: inbox.Tables(), Migrate: true, BusyTimeout: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	err = s.Transact(t.Context(), store.TxOptions{}, func(context.Context, *sql.Tx) error {
		done := make(chan error)
		go func() { _, err := inbox.In(s).Apply(t.Context(), note); done <- err }()
		return <-done
	})
	if retryproof.OutcomeOf(err) != retryproof.NotDone || retryproof.CodeOf(err) != retryproof.CodeConflict {
		t.Errorf("got %v, want a conflict, not done", err)
	}
}
