package admin

import (
	"context"
	"net/url"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/retrytype"
)

// DeadLetter is an event that could not be sent, or a message that could not be handled.
type DeadLetter struct {
	// ID identifies the dead letter as a target of [Redrive] or [Discard]. It consists of the
	// subscription's name, a slash and the percent-encoded ID of the [retryproof.DeadLetter].
	ID string `json:"id"`

	// Subscription names the subscription that could not handle the message. It is empty for an
	// event that the outbox could not send.
	Subscription string `json:"subscription,omitempty"`

	Type  string `json:"type"`
	Group string `json:"group"`

	// Body is the message body, formatted for display: binary data is quoted, and text is cut at
	// 16 KiB.
	Body string `json:"body"`

	Attempts int       `json:"attempts"`
	Reason   string    `json:"reason"` // the error of the last failed attempt
	At       time.Time `json:"at"`
}

// DeadLetters lists the dead letters of the outbox and then of each subscription, oldest first.
func (a *Admin) DeadLetters(ctx context.Context, f Filter) (Page[DeadLetter], error) {
	f, err := a.withStoredName(ctx, "subscription", f)
	if err != nil {
		return Page[DeadLetter]{}, err
	}
	p, err := newPager[DeadLetter](f)
	if err != nil {
		return Page[DeadLetter]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	if f.Name != "" {
		err = a.addDeadLetters(ctx, p, f.Name)
		return p.Page, err
	}
	for name := p.last.Name; ; {
		err = a.addDeadLetters(ctx, p, name)
		if err != nil || p.Next != "" {
			return p.Page, err
		}
		name, err = inbox.NextWithDeadLetters(ctx, a.service.DB, a.service.Name, name)
		if name == "" {
			return p.Page, err
		}
	}
}

func (a *Admin) addDeadLetters(ctx context.Context, p *pager[DeadLetter], subscription string) error {
	for {
		var after *retryproof.DeadLetter
		if id, err := url.PathUnescape(p.last.ID); err == nil && p.last.Name == subscription && !p.last.At.IsZero() {
			after = &retryproof.DeadLetter{Subscription: subscription, ID: id, At: p.last.At}
		}

		rows, err := a.client.DeadLetters(ctx, subscription, after, engine.ScanPage)
		for _, d := range rows {
			item := DeadLetter{
				ID:           subscription + "/" + url.PathEscape(d.ID),
				Subscription: subscription,
				Type:         retrytype.EscapeID(d.Message.Type),
				Group:        retrytype.EscapeID(d.Message.Group),
				Body:         codec.Display(d.Message.Body),
				Attempts:     d.Message.Attempt,
				Reason:       d.Reason,
				At:           d.At,
			}
			if !p.offer(item, cursor{Name: subscription, At: d.At, ID: url.PathEscape(d.ID)}, item.ID, d.Message.ID, item.Type, item.Reason) {
				return err
			}
		}
		if len(rows) < engine.ScanPage || err != nil {
			return err
		}
	}
}
