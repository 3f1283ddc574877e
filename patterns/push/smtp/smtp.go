// Package smtp sends notifications as e-mail. A mailbox replaces nothing and SMTP has no
// idempotency key: what a lost answer means is up to the policy of notify/delivery. Each try
// of a message has the same Message-ID, by which some mailboxes show it once.
package smtp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/url"
	"strconv"
	"strings"
	"time"

	gomail "github.com/wneessen/go-mail"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/push"
)

// Config is a mail server and who sends.
type Config struct {
	// URL is smtps://USER:PASSWORD@HOST:PORT with TLS from the start (port 465 by default), or
	// smtp://… with STARTTLS (587). Without TLS it only talks to this machine. Required.
	URL string
	// From is the sender, as "Shop <shop@example.com>". Required.
	From string
}

// Client sends mails, each over a connection of its own. Safe for concurrent use.
type Client struct {
	from    *mail.Address
	host    string
	options []gomail.Option
}

// timeout is for a mail when the caller's context has no deadline.
const timeout = 30 * time.Second

// New returns a client. Its errors show no password.
func New(c Config) (*Client, error) {
	out := &Client{}
	u, err := url.Parse(c.URL)
	if err != nil || u.Hostname() == "" || u.Scheme != "smtp" && u.Scheme != "smtps" || u.Path != "" && u.Path != "/" {
		return nil, errors.New("smtp: URL is not smtp://USER:PASSWORD@HOST:PORT or smtps://…")
	}
	if out.from, err = mail.ParseAddress(c.From); err != nil {
		return nil, fmt.Errorf("smtp: From %q: %w", c.From, err)
	}
	out.host = u.Hostname()
	port, policy := 587, gomail.TLSMandatory
	if ip := net.ParseIP(out.host); out.host == "localhost" || ip != nil && ip.IsLoopback() {
		policy = gomail.TLSOpportunistic
	}
	if u.Scheme == "smtps" {
		port = 465
		out.options = append(out.options, gomail.WithSSL())
	}
	if u.Port() != "" {
		port, _ = strconv.Atoi(u.Port()) // url.Parse takes digits only
	}
	out.options = append(out.options, gomail.WithPort(port), gomail.WithTLSPolicy(policy), gomail.WithoutNoop())
	if password, has := u.User.Password(); has {
		out.options = append(out.options, gomail.WithSMTPAuth(gomail.SMTPAuthAutoDiscover), gomail.WithUsername(u.User.Username()), gomail.WithPassword(password))
	}
	_, err = gomail.NewClient(out.host, out.options...)
	return out, err
}

// Check refuses what is no mail address, NotDone with CodePermanent.
func (*Client) Check(address string) error {
	if a, err := mail.ParseAddress(address); err != nil || a.Address != address {
		return retryproof.Reject(retryproof.CodePermanent, "the person has no mail address", nil)
	}
	return nil
}

// Send mails a notification to the address n.To.
func (c *Client) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	if err := c.Check(n.To); err != nil {
		return push.Receipt{}, err
	}
	id := messageID(n.ID, c.from.Address)
	message := gomail.NewMsg(gomail.WithNoDefaultUserAgent())
	message.FromMailAddress(c.from)
	message.ToMailAddress(&mail.Address{Address: n.To})
	message.Subject(strings.Join(strings.Fields(n.Title), " "))
	message.SetGenHeader("Auto-Submitted", "auto-generated") // no vacation notes back (RFC 3834)
	if n.ID != "" {
		message.SetMessageIDWithValue(id)
	}
	message.SetBodyString(gomail.TypeTextPlain, n.Body)

	left := timeout
	if until, bounded := ctx.Deadline(); bounded {
		left = max(time.Until(until), time.Millisecond)
	}
	client, err := gomail.NewClient(c.host, append(c.options[:len(c.options):len(c.options)], gomail.WithTimeout(left))...)
	if err != nil {
		return push.Receipt{}, retryproof.Reject(retryproof.CodeUnavailable, "the mail client cannot be set up", err)
	}
	connection, err := client.DialToSMTPClientWithContext(ctx)
	if err != nil {
		return push.Receipt{}, retryproof.Reject(retryproof.CodeUnavailable, "the mail server cannot be reached, or refuses to let us in", err)
	}
	err = client.SendWithSMTPClient(connection, message)
	_ = client.CloseWithSMTPClient(connection) // after the answer to the mail nothing counts
	if message.IsDelivered() {
		return push.Receipt{MessageID: id}, nil
	}
	return push.Receipt{}, classify(err)
}

// messageID is the same for each try of a notification, and has no more of it than a digest.
func messageID(id, from string) string {
	return push.ShortID(id+" ", 64) + from[strings.LastIndexByte(from, '@'):]
}

// classify says what an error tells about the mail. The server has it when it has answered the
// end of the text; until then a refusal is one, and a silence is none only before the text.
func classify(err error) error {
	var e *gomail.SendError
	if !errors.As(err, &e) {
		return &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown, Message: "the mail server did not answer", Err: err}
	}
	out := &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, Message: "the mail server refused", Err: reason(e)}
	rejected := e.ErrorCode() >= 500
	switch e.Reason {
	case gomail.ErrSMTPRcptTo:
		if rejected {
			out.Code = retryproof.CodePermanent
		}
		if rejected && strings.HasPrefix(e.EnhancedStatusCode(), "5.1.") { // RFC 3463: the address is bad
			out.Err = push.ErrGone
		}
	case gomail.ErrSMTPDataClose, gomail.ErrWriteContent:
		switch {
		case rejected:
			out.Code = retryproof.CodePermanent
		case e.ErrorCode() == 0:
			out.Outcome, out.Code, out.Message = retryproof.Unknown, retryproof.CodeUnknown, "the mail server did not answer"
		}
	}
	return out
}

// reason leaves out the server's words, which often repeat the address.
func reason(e *gomail.SendError) error {
	if e.ErrorCode() == 0 {
		return errors.New(e.Reason.String())
	}
	return fmt.Errorf("%s: %d %s", e.Reason, e.ErrorCode(), e.EnhancedStatusCode())
}
