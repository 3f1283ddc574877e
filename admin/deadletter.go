package admin

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/retrytype"
)

// DeadLetter is an event that could not be sent, or a message that could not be handled.
type DeadLetter struct {
	// ID identifies the dead letter as a target of [Redrive] or [Discard]. It consists of the
	// subscription's name, a slash and a percent-encoded key. For an unsent event the name is empty, or
	// "topic:NAME" if the event belongs to a named topic.
	ID string `json:"id"`

	// Subscription names the subscription that could not handle the message. It is empty for an
	// event that the outbox could not send.
	Subscription string `json:"subscription,omitempty"`

	// Topic is the topic that the event was published to, or that the subscription reads. It is empty for
	// the default topic.
	Topic string `json:"topic,omitempty"`

	Type  string `json:"type"`
	Group string `json:"group"`

	// A message stores only a hash of the caller that has caused it. A list sets CallerHash, or Caller if
	// its filter has that caller's name.
	Caller     string `json:"caller,omitempty"`
	CallerHash string `json:"caller_hash,omitempty"`

	// Body is the message body, formatted for display: binary data is quoted, and text is cut at
	// 16 KiB.
	Body string `json:"body"`

	Attempts int       `json:"attempts"`
	Reason   string    `json:"reason"` // the error of the last failed attempt
	At       time.Time `json:"at"`

	// Message is the complete message, with its headers and its exact body. It is not bound to a
	// subscription, so its Scope differs from the one that the handler got. Its SentAt is zero.
	Message retryproof.Message `json:"-"`
}

// DeadLetters lists the dead letters of each topic's outbox and then of each subscription, oldest
// first. Filter.Name is a subscription's name, or "topic/NAME" for the unsent events of a named topic.
// A page ends after about 8 MiB of messages, so follow Page.Next even if it is short.
func (a *Admin) DeadLetters(ctx context.Context, f Filter) (Page[DeadLetter], error) {
	return a.deadLetters(ctx, f, true)
}

// deadLetters implements [Admin.DeadLetters]. Unless bodies is set, it reads no bodies.
func (a *Admin) deadLetters(ctx context.Context, f Filter, bodies bool) (Page[DeadLetter], error) {
	f.Name = deadLetterOwner(f.Name)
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

	stored, err := manifest.Load(ctx, a.service.DB, a.service.Name)
	if err != nil {
		return Page[DeadLetter]{}, err
	}

	if f.Name != "" {
		err = a.addDeadLetters(ctx, p, stored, f.Name, bodies)
		return p.Page, err
	}
	// Continue with the outbox or subscription at which the previous page ended. The empty name, which
	// comes first, stands for the default topic's outbox.
	for name := p.last.Name; ; {
		err = a.addDeadLetters(ctx, p, stored, name, bodies)
		if err != nil || p.Next != "" {
			return p.Page, err
		}
		name, err = a.nextWithDeadLetters(ctx, name)
		if name == "" { // no further subscription has any, or the query has failed
			return p.Page, err
		}
	}
}

// deadLetterOwner converts the ID of a queue, by which the other lists are filtered, to the name under
// which its dead letters are stored. It returns any other filter unchanged.
func deadLetterOwner(filter string) string {
	kind, name, _ := strings.Cut(filter, "/")
	switch {
	case name == "":
		return filter
	case kind == manifest.Topic:
		return core.OutboxName(name)
	case kind == manifest.Subscription:
		return name
	}
	return filter
}

// nextWithDeadLetters returns the name of the next outbox or subscription that has dead letters, or "".
func (a *Admin) nextWithDeadLetters(ctx context.Context, after string) (string, error) {
	afterTopic, isOutbox := control.CutOutboxName(after)
	if !isOutbox {
		return inbox.NextWithDeadLetters(ctx, a.service.DB, a.service.Name, after)
	}

	topics, err := outbox.TopicsWithDeadLetters(ctx, a.service.DB, a.service.Name)
	if err != nil {
		return "", err
	}
	for _, topic := range topics {
		if topic > afterTopic {
			return core.OutboxName(topic), nil
		}
	}
	return inbox.NextWithDeadLetters(ctx, a.service.DB, a.service.Name, "")
}

// addDeadLetters adds dead letters to the page, until that is full or none are left. name is that of
// a subscription, or a core.OutboxName.
func (a *Admin) addDeadLetters(
	ctx context.Context, p *pager[DeadLetter], stored *manifest.Manifest, name string, bodies bool,
) error {
	for {
		// Continue after the last row that was examined, if it belongs to this subscription. Each
		// p.offer advances p.last.
		var after *control.DeadLetter
		if id, err := url.PathUnescape(p.last.ID); err == nil && p.last.Name == name && !p.last.At.IsZero() {
			after = &control.DeadLetter{ID: id, At: p.last.At}
		}

		rows, err := a.service.ListDeadLetters(ctx, name, after, engine.LargeRows, bodies)
		for _, d := range rows {
			item := deadLetterOf(stored, name, d)
			// A message from another system can be as large in its metadata as in its body.
			p.bytes += len(d.Message.ID) + len(d.Message.Group) + len(core.EncodeHeaders(d.Message.Headers))

			at := cursor{Name: name, At: d.At, ID: url.PathEscape(d.ID)}
			_, eventID, _ := retrytype.CutInstallation(item.Message.ID)
			c := candidate{
				ids:   []string{item.ID, at.ID, d.ID, item.Message.ID, eventID, item.Group, item.Message.Group},
				texts: append(p.searchable(item.Message.Body), item.Subscription, item.Topic, item.Type, item.Reason),
				owner: owner{hash: core.CallersIn(d.Message.Headers).Latest},
			}
			item.Caller, item.CallerHash = p.nameOf(c.owner)
			if !p.offer(item, at, c) {
				return err
			}
		}
		if len(rows) < engine.LargeRows || err != nil {
			return err
		}
	}
}

// deadLetterOf converts a stored dead letter. name is as in [Admin.addDeadLetters].
func deadLetterOf(stored *manifest.Manifest, name string, d control.DeadLetter) DeadLetter {
	var subscription string
	topic, isOutbox := control.CutOutboxName(name)
	if !isOutbox {
		subscription, topic = name, stored.Queue(manifest.Subscription, name).Topic
	}

	message := publicMessage(d.Message)
	return DeadLetter{
		Message:      message,
		ID:           core.DeadLetterID(name, d.ID),
		Subscription: subscription,
		Topic:        topic,
		Type:         retrytype.EscapeID(message.Type),
		Group:        core.StorableGroup(message.Group),
		Body:         codec.Display(message.Body),
		Attempts:     message.Attempt,
		Reason:       d.Reason,
		At:           d.At,
	}
}

// deadLetter returns the dead letter with a DeadLetter.ID, or CodeNotFound.
func (a *Admin) deadLetter(ctx context.Context, id string) (DeadLetter, error) {
	name, escaped, _ := strings.Cut(id, "/")
	key, err := url.PathUnescape(escaped)
	if err != nil || key == "" || retrytype.CheckText("an ID", name) != nil {
		return DeadLetter{}, notFound("dead letter not found")
	}

	d, err := a.service.FindDeadLetter(ctx, name, key)
	if err != nil {
		return DeadLetter{}, err
	}
	stored, err := manifest.Load(ctx, a.service.DB, a.service.Name)
	if err != nil {
		return DeadLetter{}, err
	}
	return deadLetterOf(stored, name, d), nil
}

func requestOfDeadLetter(d DeadLetter) Request {
	text := "The subscription could not handle this message, and no longer tries."
	if d.Subscription == "" {
		text = "This event could not be sent, and the outbox no longer tries."
	}
	return Request{
		ID:         retrytype.ID(d.ID),
		Group:      d.Group,
		Stage:      "dead-letter",
		Actions:    []Kind{Redrive, Discard},
		Next:       act("Fix the cause, then redrive it.", text),
		Attempts:   d.Attempts,
		LastError:  d.Reason,
		FinishedAt: d.At,
		Input:      d.Body,
		DeadLetter: &d,
	}
}

func publicMessage(m core.Message) retryproof.Message {
	return retryproof.Message{
		Source:   m.Source,
		Service:  m.Service,
		ID:       m.ID,
		Type:     m.Type,
		Group:    m.Group,
		Body:     m.Body,
		Headers:  m.Headers,
		Trace:    m.Trace,
		Attempt:  m.Attempt,
		SentAt:   m.SentAt,
		Position: m.Position,
	}
}
