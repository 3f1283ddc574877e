package sim

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
)

// publishing sends a settlement's events after it, instead of storing them.
type publishing struct {
	effect.Store
	queue queue.Queue
}

func (p publishing) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	events := s.Events
	s.Events = nil
	out, err := p.Store.Transition(ctx, s)
	if err == nil && out.Moved {
		for _, e := range events {
			// An error is logged; the payment is committed.
			_ = p.queue.Send(ctx, queue.Message{ID: out.Guard.Installation.Name(e.ID), Group: out.Guard.Installation.Name(e.Group), Type: e.Type, Body: e.Body})
		}
	}
	return out, err
}

// namedBySend gives every send an id of its own.
type namedBySend struct {
	queue.Queue
	rand entropy.Source
}

func (n namedBySend) Send(ctx context.Context, m queue.Message) error {
	m.ID += ":" + entropy.Token(n.rand)
	return n.Queue.Send(ctx, m)
}

// marksMessages lets the inbox mark messages by a name that they have in the queue,
// instead of the event's id.
func marksMessages(l *Life, name func(*queue.Delivery) string) {
	r := &receiving{Queue: l.Queue, name: name}
	l.Queue = r
	l.Store.Inbox = byMessage{l.Store.Inbox, func(a inbox.Apply) string {
		if strings.Contains(r.message, a.Key.EventID) {
			return r.message
		}
		return a.Key.EventID // no message brings it
	}}
}

// ownID names a message by an id with a random end, and leaves it the id of what its body
// is about.
func ownID(m *queue.Delivery) string {
	message := m.ID
	if subject, _, random := strings.Cut(message, ":SUCCEEDED:"); random {
		m.ID = subject + ":SUCCEEDED"
	}
	return message
}

// receiving notes which message a worker has: it handles one at a time.
type receiving struct {
	queue.Queue
	name    func(*queue.Delivery) string
	message string
}

func (r *receiving) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	got, err := r.Queue.Receive(ctx, limit)
	for i := range got {
		r.message = r.name(&got[i])
	}
	return got, err
}

// byMessage is a consumer that knows a message under another name.
type byMessage struct {
	inbox.Store
	name func(inbox.Apply) string
}

func (b byMessage) Apply(ctx context.Context, a inbox.Apply) (bool, error) {
	if len(a.Postings) == 0 { // the webhooks' inbox
		return b.Store.Apply(ctx, a)
	}
	a.Key.EventID = b.name(a)
	a.Postings = slices.Clone(a.Postings)
	for i := range a.Postings {
		a.Postings[i].Ref = a.Key.EventID
	}
	return b.Store.Apply(ctx, a)
}

// fireAndForget takes every send for a success.
type fireAndForget struct{ queue.Queue }

func (f fireAndForget) Send(ctx context.Context, m queue.Message) error {
	_ = f.Queue.Send(ctx, m)
	return nil
}

// apart marks a message, and applies it in a second transaction.
type apart struct{ inbox.Store }

func (s apart) Apply(ctx context.Context, a inbox.Apply) (bool, error) {
	if len(a.Postings) == 0 {
		return s.Store.Apply(ctx, a)
	}
	first, err := s.Store.Apply(ctx, inbox.Apply{Key: a.Key, Now: a.Now})
	if err != nil || !first {
		return false, err
	}
	a.Key.Consumer += "-effect"
	return s.Store.Apply(ctx, a)
}

// sawBefore remembers which messages of this worker were repeats.
type sawBefore struct {
	inbox.Store
	repeats map[string]bool
}

func (s *sawBefore) Apply(ctx context.Context, a inbox.Apply) (bool, error) {
	first, err := s.Store.Apply(ctx, a)
	if err == nil {
		s.repeats[a.Key.EventID] = !first
	}
	return first, err
}

// unfinished finishes no notification of a repeat, and none that is due.
type unfinished struct {
	notify.Store
	s *sawBefore
}

func (u unfinished) Get(ctx context.Context, k notify.Key) (*notify.Record, error) {
	if u.s.repeats[k.EventID] {
		return nil, nil // nothing to finish
	}
	return u.Store.Get(ctx, k)
}

func (unfinished) Claim(context.Context, notify.ClaimParams) ([]notify.Record, error) {
	return nil, nil
}

// forgetful shows every notification as not sent yet.
type forgetful struct{ notify.Store }

func (f forgetful) Get(ctx context.Context, k notify.Key) (*notify.Record, error) {
	in, err := f.Store.Get(ctx, k)
	if in != nil {
		in.State, in.NextAt = notify.Pending, time.Time{}
	}
	return in, err
}

// stacking pushes without a replace id.
type stacking struct{ notify.Sender }

func (s stacking) Send(ctx context.Context, n push.Notification) error {
	n.ReplaceID = ""
	return s.Sender.Send(ctx, n)
}

// randomEvents gives the id of every event a random end.
type randomEvents struct {
	effect.Store
	rand entropy.Source
}

func (r randomEvents) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	events := s.Events
	s.Events = nil
	for _, e := range events {
		e.ID += ":" + entropy.Token(r.rand)
		s.Events = append(s.Events, e)
	}
	return r.Store.Transition(ctx, s)
}
