package emulators

import (
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/emersion/go-smtp"
)

// Mailbox records the mail that the SMTP server accepts. It rejects addresses that end in ".invalid".
type Mailbox struct {
	mu         sync.Mutex
	recipients []string
}

// Recipients returns the recipient of each accepted message.
func (m *Mailbox) Recipients() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.recipients)
}

func (m *Mailbox) newSession(*smtp.Conn) (smtp.Session, error) { return &delivery{mailbox: m}, nil }

type delivery struct {
	mailbox *Mailbox
	to      string
}

func (*delivery) Mail(string, *smtp.MailOptions) error { return nil }
func (*delivery) Reset()                               {}
func (*delivery) Logout() error                        { return nil }

func (d *delivery) Rcpt(to string, _ *smtp.RcptOptions) error {
	if strings.HasSuffix(to, ".invalid") {
		return &smtp.SMTPError{Code: 550, Message: "no such mailbox"}
	}
	d.to = to
	return nil
}

func (d *delivery) Data(message io.Reader) error {
	if _, err := io.Copy(io.Discard, message); err != nil {
		return err
	}

	d.mailbox.mu.Lock()
	defer d.mailbox.mu.Unlock()
	d.mailbox.recipients = append(d.mailbox.recipients, d.to)
	return nil
}
