package apptest

import (
	"context"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// MailOperation is the operation of a [Mailer].
type MailOperation = retryproof.Operation[store.DB, string, string, string]

// Mailer has an operation whose provider does not deduplicate.
type Mailer struct {
	*App
	Op      *retryproof.Runner[store.DB, string, string, string]
	Calls   int
	Send    func() error
	Aborted []*retryproof.Failure

	mu sync.Mutex // guards the writes to Calls and Aborted, because one step may run several mails
}

// NewMailer defines the operation "mail".
func NewMailer(a *App, configure ...func(*MailOperation)) *Mailer {
	m := &Mailer{App: a, Send: func() error { return nil }}
	op := MailOperation{
		Repeat:    retryproof.Never(),
		SendsOnce: true,
		Call: func(context.Context, string, string) (string, error) {
			m.mu.Lock()
			m.Calls++
			m.mu.Unlock()
			return "sent", m.Send()
		},
		Abort: func(_ context.Context, _ store.DB, _ string, failure *retryproof.Failure) error {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.Aborted = append(m.Aborted, failure)
			return nil
		},
	}
	for _, f := range configure {
		f(&op)
	}

	var err error
	m.Op, err = retryproof.Define(a.Client, "mail", op)
	a.Must(err)
	return m
}

// WatchedMailer returns a mailer whose database reports failovers. It runs recovery once, so that the
// client records the database's current lineage and can notice a later [App.SwitchOver].
func WatchedMailer(a *App, configure ...func(*MailOperation)) *Mailer {
	a.Database.Timeline.Store(1)
	m := NewMailer(a, configure...)
	m.WantStep("recover:mail", 0)
	return m
}

// Start starts a mail under [Scope], in a separate transaction.
func (m *Mailer) Start(to string, opts ...retryproof.StartOption) error {
	return m.Transact(m.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := m.Op.Start(ctx, tx, Scope, to, opts...)
		return err
	})
}

// After advances the clock by d and runs the mail's background task once. It then checks the total
// number of calls and the state of the mail under [Scope].
func (m *Mailer) After(d time.Duration, calls int, state retrytype.State) {
	m.Helper()
	m.Clock.Advance(d)
	_, _ = m.Step("recover:mail") // a test may make it fail, so only its effects are checked

	record, err := m.Op.Get(m.Context(), m.Op.ID(Scope))
	m.Must(err)
	Equal(m, "calls", m.Calls, calls)
	Equal(m, "state", record.State, state)
}

// Submit applies an operator's action to the email, and checks its status.
func (m *Mailer) Submit(kind admin.Kind, want admin.ActionStatus) {
	m.Helper()
	command := admin.Command{Kind: kind, Targets: []string{string(m.Op.ID(Scope))}, Actor: "olga", Reason: "checked"}
	actions, err := admin.New(m.Client).Submit(m.Context(), command)
	m.Must(err)
	Equal(m, "status ("+actions[0].Detail+")", actions[0].Status, want)
}

// RunDue runs the background task until no mail is due.
func (m *Mailer) RunDue() {
	for n := 1; n > 0; {
		n, _ = m.Step("recover:mail")
	}
}
