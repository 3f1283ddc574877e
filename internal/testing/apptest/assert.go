package apptest

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Equal checks that got is want.
func Equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

// ErrOf returns the error of a call that has two results.
func ErrOf[T any](_ T, err error) error { return err }

// Must ends the test if err is not nil.
func (a *App) Must(err error) {
	a.Helper()
	if err != nil {
		a.Fatal(err)
	}
}

// AtMost logs a measurement, and checks it against its limit.
func (a *App) AtMost(what string, got, limit int64) {
	a.Helper()
	if a.Logf("%s: %d", what, got); got > limit {
		a.Errorf("%s: got %d, want at most %d", what, got, limit)
	}
}

// WantBalance checks the committed balance of an account.
func (a *App) WantBalance(name string, want int) {
	a.Helper()
	row, err := Accounts.Find(a.Context(), a.Database.Store, store.S(name))
	a.Must(err)
	if row == nil {
		row = &Account{}
	}
	Equal(a, "balance of "+name, row.Balance, want)
}

// WantError checks the outcome and the code of err.
func (a *App) WantError(err error, outcome retrytype.Outcome, code retrytype.Code) {
	a.Helper()
	if retrytype.OutcomeOf(err) != outcome || retrytype.CodeOf(err) != code {
		a.Errorf("got %v, %q (%v); want %v, %q", retrytype.OutcomeOf(err), retrytype.CodeOf(err), err, outcome, code)
	}
}

// WantInvalid checks that err is a validation error that names the fields.
func (a *App) WantInvalid(err error, fields ...string) {
	a.Helper()
	a.WantError(err, retrytype.NotDone, retrytype.CodeInvalid)
	for _, field := range fields {
		Equal(a, "error names "+field, err != nil && strings.Contains(err.Error(), field), true)
	}
}

// WantUnsafe checks that err is retryproof.ErrUnsafeRelease. Its message must contain line, the code
// that it tells the developer to add.
func (a *App) WantUnsafe(err error, line string) {
	a.Helper()
	a.WantError(err, retrytype.Unknown, retrytype.CodeUnavailable)
	if !errors.Is(err, retryproof.ErrUnsafeRelease) || !strings.Contains(err.Error(), line) {
		a.Errorf("got %v, want ErrUnsafeRelease with %s", err, line)
	}
}

// WantEvent checks that the observer has received an event, such as "once replay".
func (a *App) WantEvent(event string) {
	a.Helper()
	if !slices.Contains(a.Events, event) {
		a.Errorf("observed %q, want %q among them", a.Events, event)
	}
}

// WantLog checks that the process has logged text.
func (a *App) WantLog(text string) {
	a.Helper()
	if !strings.Contains(a.Logs.String(), text) {
		a.Errorf("got log %q, want %q in it", a.Logs.String(), text)
	}
}

// Stats returns the statistics that an operator would see.
func (a *App) Stats() control.Stats {
	a.Helper()
	stats, _, err := a.Control().Stats(a.Context())
	a.Must(err)
	return stats
}

// WantDeadLetters checks the IDs of a subscription's dead letters, in order. It reads them one per
// page, which tests paging too, and reads one extra page to detect a surplus.
func (a *App) WantDeadLetters(subscription string, want ...string) {
	a.Helper()
	var got []string
	var after *control.DeadLetter
	for range len(want) + 1 {
		page, err := a.Control().DeadLetters(a.Context(), subscription, after, 1)
		a.Must(err)
		for _, letter := range page {
			got, after = append(got, letter.ID), &letter
		}
	}
	if !slices.Equal(got, want) {
		a.Errorf("got dead letters %.20q, want %.20q", got, want)
	}
}
