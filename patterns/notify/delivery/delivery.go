// Package delivery sends a notification to every device of a person, and keeps for each
// what became of it. It is the notify.Sender of those who have real providers.
//
// Promises: a device that has a message is left out when others need another try, so one
// that fails repeats nothing for the rest. An address that the provider calls gone is
// forgotten, unless the device has a new one by then. What a try without an answer means is
// chosen per provider: see Policy.
//
// Does not promise: one send, with AtLeastOnce. A replace id hides the second copy on
// phones and in browsers; a mailbox shows both.
//
// Crash points: before the send, AtLeastOnce has written nothing and sends; the others have
// SENDING, which is left alone for a minute and then judged like a try without an answer.
// After the send, the same; after the record, SENT.
package delivery

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/store"
)

// Provider reaches devices of one kind.
type Provider interface {
	// Send hands a notification to the provider for the address n.To. An error that is NotDone
	// with CodePermanent or CodeInvalid says that no other try can help, and one that wraps
	// push.ErrGone that the address leads to nobody.
	Send(ctx context.Context, n push.Notification) (push.Receipt, error)
}

// Finder is a provider that can be asked.
type Finder interface {
	// Find looks for the message with our id, which it was sent with; false when it certainly
	// was not taken, and an error while that cannot be said.
	Find(ctx context.Context, id string) (push.Receipt, bool, error)
}

// Policy is what happens after a try of which nobody knows how it ended.
type Policy int

const (
	// AtLeastOnce sends again: one message or two. For providers with a replace id, and for
	// what must not be missed, such as a receipt.
	AtLeastOnce Policy = iota
	// AtMostOnce leaves it: no message or one. For what somebody asks for again when it does
	// not come, such as a password, and for what nobody misses, such as an advertisement.
	AtMostOnce
	// Lookup asks the provider, which has to be a Finder, and sends again when it has nothing.
	Lookup
)

// Channel is a provider, and how it is used.
type Channel struct {
	Provider
	// Policy defaults to AtLeastOnce.
	Policy Policy
	// Direct says that the provider reaches every person by our name for them, so that
	// nobody registers a device there. Defaults to false.
	Direct bool
}

// Config sets a sender.
type Config struct {
	// DB has the tables of Tables. Required.
	DB store.DB
	// Channels are the providers by name. Required.
	Channels map[string]Channel
	// Timeout is for all devices of one notification together, in equal parts of at least a
	// second. Those that had no turn get it at the next try. Defaults to 4 s, so that the last
	// one ends within the notifier's 5 s.
	Timeout time.Duration
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Observe is told what became of each try. Defaults to nothing.
	Observe func(Send)
}

// Sender sends to people's devices. Safe for concurrent use.
type Sender struct{ Config }

// minTimeout is the least time that a provider gets.
const minTimeout = time.Second

// lease is how long a message that is being sent is left alone.
const lease = time.Minute

// New returns a sender, or everything that is wrong with the configuration.
func New(c Config) (*Sender, error) {
	var errs []error
	if c.DB == nil || len(c.Channels) == 0 {
		errs = append(errs, errors.New("delivery: DB and Channels are required"))
	}
	for name, channel := range c.Channels { // order: all are told
		if _, canFind := channel.Provider.(Finder); channel.Policy == Lookup && !canFind {
			errs = append(errs, errors.New("delivery: "+name+" cannot be asked, which LookUp needs"))
		}
	}
	if c.Timeout <= 0 {
		c.Timeout = 4 * time.Second
	}
	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Observe == nil {
		c.Observe = func(Send) {}
	}
	return &Sender{c}, errors.Join(errs...)
}

// Register keeps where a device is reached, in place of what it had. An address that another
// device or person had is theirs no more. It refuses a provider that is not configured and
// an address that the provider never could send to, NotDone with CodeInvalid.
func (s *Sender) Register(ctx context.Context, d Device) error {
	d.SeenAt = s.Clock.Now()
	if err := d.Check(); err != nil {
		return err
	}
	channel, ok := s.Channels[d.Provider]
	if !ok || channel.Direct {
		return retryproof.Reject(retryproof.CodeInvalid, "there is no such provider of notifications", nil)
	}
	if checker, ok := channel.Provider.(interface{ Check(address string) error }); ok {
		if err := checker.Check(d.Address); err != nil {
			return retryproof.Reject(retryproof.CodeInvalid, "the address is none of the provider's", err)
		}
	}
	return register(ctx, s.DB, d)
}

// Unregister ends the sending to a device, as when somebody signs out.
func (s *Sender) Unregister(ctx context.Context, recipient, device string) error {
	return s.DB.Update(ctx, store.Op{Name: "delivery.unregister", Now: s.Clock.Now(), Decide: func(tx *store.Tx) error {
		devices.Delete(tx, store.S(recipient), store.S(device))
		return nil
	}})
}

// Sends tells what became of a message, by device.
func (s *Sender) Sends(ctx context.Context, message string) ([]Send, error) {
	rows, err := sends.Rows(ctx, s.DB, store.List{Prefix: []store.Value{store.S(message)}, Limit: 2 * maxDevices})
	out := make([]Send, len(rows))
	for i, r := range rows {
		out[i] = *r
	}
	return out, err
}

// Send implements notify.Sender: nil when a device has the message and none needs another try.
func (s *Sender) Send(ctx context.Context, n push.Notification) error {
	to, err := devicesOf(ctx, s.DB, n.To)
	if err != nil {
		return retryproof.Reject(retryproof.CodeUnavailable, "the person's devices cannot be read", err)
	}
	for _, name := range slices.Sorted(maps.Keys(s.Channels)) {
		if s.Channels[name].Direct {
			to = append(to, Device{Recipient: n.To, ID: name, Provider: name, Address: n.To})
		}
	}
	before, err := s.Sends(ctx, n.ID)
	if err != nil {
		return retryproof.Reject(retryproof.CodeUnavailable, "what was sent cannot be read", err)
	}
	known, reached := map[string]Send{}, false
	for _, b := range before {
		known[b.Device] = b
		reached = reached || b.State == Sent
	}
	left := slices.DeleteFunc(to, func(d Device) bool { return s.finished(known[d.ID], d) })
	now := s.Clock.Now()
	until, turn := now.Add(s.Timeout), 0
	if time.Duration(len(left))*minTimeout > s.Timeout { // those that do not answer are not always first
		turn = int(now.Unix() % int64(len(left)))
	}
	var errs []error
	for i := range left {
		if !s.Clock.Now().Before(until) {
			errs = append(errs, errOutOfTime)
			break
		}
		d := left[(turn+i)%len(left)]
		sent, err := s.deliver(ctx, n, d, known[d.ID], max(minTimeout, s.Timeout/time.Duration(len(left))))
		reached = reached || sent
		if err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) == 0 && !reached {
		return retryproof.Reject(retryproof.CodePermanent, "no device of the person takes the notification", nil)
	}
	return errors.Join(errs...)
}

var errOutOfTime = retryproof.Reject(retryproof.CodeUnavailable, "others took all the time: the rest is tried later", nil)

// finished reports that a device needs no other try.
func (s *Sender) finished(b Send, d Device) bool {
	return b.State == Sent || b.State == Rejected || b.State == Unknown && s.Channels[d.Provider].Policy == AtMostOnce
}

// deliver tries one device. An error asks for another try.
func (s *Sender) deliver(ctx context.Context, n push.Notification, d Device, before Send, timeout time.Duration) (sent bool, err error) {
	channel, ok := s.Channels[d.Provider]
	if !ok {
		return false, nil // a provider that is not used any more
	}
	r := Send{Message: n.ID, Device: d.ID, Provider: d.Provider}
	if channel.Policy != AtLeastOnce {
		if claimed, err := s.begin(ctx, r, before); !claimed {
			return false, err
		}
	}
	timed, cancel := s.Clock.WithTimeout(ctx, timeout)
	defer cancel()
	var receipt push.Receipt
	found := false
	if before.State != "" && channel.Policy == Lookup {
		if receipt, found, err = channel.Provider.(Finder).Find(timed, n.ID); err != nil {
			return false, errors.Join(s.record(ctx, r, Unknown, err), err)
		}
	}
	if !found {
		n.To = d.Address
		receipt, err = channel.Send(timed, n)
	}
	r.MessageID, r.Replaces = clip.Text(receipt.MessageID, retryproof.MaxIDBytes), receipt.Replaces
	return s.recordOutcome(ctx, r, d, channel.Policy, err)
}

// begin records that a message is being sent, before it is. It is false when somebody else
// is sending it, or when it must not be sent again.
func (s *Sender) begin(ctx context.Context, r, before Send) (bool, error) {
	now := s.Clock.Now()
	busy := before.State == Sending && !clock.Stale(before.At, now, lease)
	if !busy && before.State == Sending && s.Channels[r.Provider].Policy == AtMostOnce { // whoever sent it died
		return false, s.record(ctx, r, Unknown, errors.New("whoever sent it has not said how that ended"))
	}
	if !busy {
		claimed, err := store.UpdateResult(ctx, store.Named(s.DB, "delivery.begin"), now, func(tx *store.Tx) (bool, error) {
			current := sends.Get(tx, store.S(r.Message), store.S(r.Device))
			if current != nil && (current.State != before.State || !current.At.Equal(before.At)) {
				return false, nil
			}
			r.State, r.At = Sending, now
			sends.Put(tx, &r)
			return true, nil
		})
		if claimed || err != nil {
			return claimed, err
		}
	}
	return false, &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeInProgress, RetryAfter: lease, Message: "somebody else is sending the message"}
}

// recordOutcome writes down how a try ended.
func (s *Sender) recordOutcome(ctx context.Context, r Send, d Device, policy Policy, cause error) (sent bool, err error) {
	code := retryproof.CodeOf(cause)
	switch notDone := retryproof.OutcomeOf(cause) == retryproof.NotDone; {
	case cause == nil:
		return true, s.record(ctx, r, Sent, nil)
	case errors.Is(cause, push.ErrGone):
		moved, err := store.UpdateResult(ctx, store.Named(s.DB, "delivery.remove_device"), s.Clock.Now(), func(tx *store.Tx) (bool, error) {
			sends.Delete(tx, store.S(r.Message), store.S(r.Device))
			return !removeDevice(tx, d), nil
		})
		if r.State, r.Reason = Rejected, "the address is gone"; err == nil && !moved {
			s.Observe(r)
			return false, nil
		}
		return false, errors.Join(err, retryproof.Reject(retryproof.CodeUnavailable, "the device has a new address", nil))
	case notDone && (code == retryproof.CodePermanent || code == retryproof.CodeInvalid):
		return false, s.record(ctx, r, Rejected, cause)
	case notDone && policy != AtLeastOnce: // as if it had not begun
		return false, errors.Join(cause, s.DB.Update(ctx, store.Op{Name: "delivery.release", Now: s.Clock.Now(), Decide: func(tx *store.Tx) error {
			sends.Delete(tx, store.S(r.Message), store.S(r.Device))
			return nil
		}}))
	case policy == AtLeastOnce:
		return false, cause
	case policy == AtMostOnce:
		return false, s.record(ctx, r, Unknown, cause)
	}
	return false, errors.Join(cause, s.record(ctx, r, Unknown, cause))
}

// record writes a state. What is SENT stays so, whoever else has tried.
func (s *Sender) record(ctx context.Context, r Send, state State, cause error) error {
	if r.State, r.At = state, s.Clock.Now(); cause != nil {
		r.Reason = clip.Text(cause.Error(), clip.Reason)
	}
	s.Observe(r)
	return s.DB.Update(ctx, store.Op{Name: "delivery.record", Now: r.At, Decide: func(tx *store.Tx) error {
		if current := sends.GetFresh(tx, store.S(r.Message), store.S(r.Device)); current == nil || current.State != Sent {
			sends.Put(tx, &r)
		}
		return nil
	}})
}
