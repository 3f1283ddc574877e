// Package delivery sends a notification to all devices of a recipient and records the outcome per
// device. Its [Sender] connects package notify to real providers.
//
// Guarantees:
//   - A retry skips devices that already received the message.
//   - An address that the provider reports as gone is removed, unless the device has registered a
//     new one in the meantime.
//   - Unknown outcomes are handled according to the [Policy] of the provider and message type.
//   - A provider whose calls time out gets few concurrent calls, so it does not delay the others.
//
// Limitations: AtLeastOnce can send duplicates. Phones and browsers collapse them by replace ID; a
// mailbox shows each, so it gets at most three unless processes crash.
//
// Crash points: after a crash between the send and the recording of its outcome, the AtLeastOnce
// policy sends again. The other policies leave a record in the state SENDING, which is treated as
// an unknown outcome after Config.Timeout and 35 seconds. Once success is recorded, the state is SENT.
package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Provider sends notifications to one kind of device.
type Provider interface {
	// Send submits a notification for the address n.To. It is not retried after an error that has
	// the outcome NotDone and CodePermanent or CodeInvalid. After an error that wraps push.ErrGone,
	// the device is unregistered.
	Send(ctx context.Context, n push.Notification) (push.Receipt, error)
}

// Finder is implemented by providers that can be asked whether they accepted a given message.
type Finder interface {
	// Find looks up a message by its Notification.ID. It returns false only if the provider
	// definitely did not accept the message, and an error if that cannot be determined yet.
	Find(ctx context.Context, id string) (push.Receipt, bool, error)
}

// Policy determines whether a message is sent again when it is unknown if the provider accepted it.
type Policy int

const (
	// AtLeastOnce is the [Policy] that sends a message again after an unknown outcome, and risks a
	// duplicate. It does so after a minute and after another hour, and then stops, unless
	// Channel.Collapses applies. Use it for messages that must arrive, such as receipts.
	AtLeastOnce Policy = iota
	// AtMostOnce is the [Policy] that does not send a message again after an unknown outcome, and
	// risks losing it. Use it for messages that the recipient can request again, such as one-time
	// passwords, and for marketing.
	AtMostOnce
	// Lookup is the [Policy] that queries the provider after an unknown outcome, and sends the
	// message again only if the provider does not have it. The provider must implement [Finder].
	Lookup
)

// Channel is a notification provider together with its settings, such as whether to send again
// after an unknown outcome.
type Channel struct {
	Provider
	// Policy determines whether a message is sent again after an unknown outcome. Defaults to
	// AtLeastOnce.
	Policy Policy
	// PolicyByType maps a Notification.Type to the policy that replaces Policy for notifications of
	// that type. Optional.
	PolicyByType map[string]Policy
	// Direct means that every notification is sent through this provider with the recipient's ID as
	// the address, so it needs no device registration. Defaults to false.
	Direct bool
	// Collapses means that the recipient sees one copy of the notifications that have the same
	// ReplaceID, as with push services. [AtLeastOnce] then sends those again without limit.
	Collapses bool
}

func (c Channel) policyFor(n push.Notification) Policy {
	if policy, ok := c.PolicyByType[n.Type]; ok {
		return policy
	}
	return c.Policy
}

// Config configures a [Sender].
type Config struct {
	// DB stores the devices and delivery records. It must have the tables returned by [Tables].
	// Required.
	DB store.DB
	// Channels maps a provider's name, as used in Device.Provider, to that provider and its
	// delivery settings. Required.
	Channels map[string]Channel
	// Timeout limits one notification across all devices. Each device gets an equal share, at
	// least 1 s; devices not reached in time wait for the next attempt. Defaults to 25 s, so that
	// the last send ends within the notifier's default timeout.
	Timeout time.Duration
	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock
	// Observe is called with each delivery outcome that is recorded for a device. Optional.
	Observe func(Send)
}

// Sender sends notifications to registered devices. It is safe for concurrent use.
type Sender struct {
	Config
	bulkheads map[string]*bulkhead // limits on concurrent calls, by provider name
}

// minTimeout is the least time that the provider call for one device is given, however many devices
// share Config.Timeout.
const minTimeout = time.Second

// lease is how long a delivery in the SENDING state blocks other attempts for the same message and
// device, in addition to Config.Timeout. After that, its process is presumed to have crashed.
const lease = 35 * time.Second

// New validates c and returns a Sender.
func New(c Config) (*Sender, error) {
	var errs []error
	if c.DB == nil || len(c.Channels) == 0 {
		errs = append(errs, errors.New("delivery: DB and Channels are required"))
	}

	bulkheads := map[string]*bulkhead{}
	for name, channel := range c.Channels { // order: every error is reported
		bulkheads[name] = &bulkhead{}

		policies := append(slices.Sorted(maps.Values(channel.PolicyByType)), channel.Policy)
		if _, canFind := channel.Provider.(Finder); slices.Contains(policies, Lookup) && !canFind {
			errs = append(errs, fmt.Errorf("delivery: channel %q: the Lookup policy requires a provider that implements Finder", name))
		}
	}

	if c.Timeout <= 0 {
		c.Timeout = 25 * time.Second
	}

	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Observe == nil {
		c.Observe = func(Send) {}
	}
	return &Sender{c, bulkheads}, errors.Join(errs...)
}

// Tables returns [Tables]. The notify.Notifier that uses s deletes their expired rows.
func (*Sender) Tables() []*store.Schema { return Tables() }

// Register stores or replaces the address of a device and removes that address from any other
// device or recipient. An unconfigured provider or an invalid address is rejected with CodeInvalid
// and the outcome NotDone.
func (s *Sender) Register(ctx context.Context, d Device) error {
	d.SeenAt = s.Clock.Now()
	if err := d.Check(); err != nil {
		return err
	}

	channel, ok := s.Channels[d.Provider]
	if !ok || channel.Direct {
		return store.Invalid("the device's push provider is unknown or does not accept device registrations")
	}
	if checker, ok := channel.Provider.(interface{ Check(address string) error }); ok {
		if err := checker.Check(d.Address); err != nil {
			return retrytype.Reject(retrytype.CodeInvalid,
				"the device address is not valid for this provider", err)
		}
	}
	return register(ctx, s.DB, d)
}

// Unregister removes a device, for example when its user signs out.
func (s *Sender) Unregister(ctx context.Context, recipient, device string) error {
	return s.delete(ctx, "delivery.unregister", devices.At(store.S(recipient), store.S(device)))
}

// delete deletes one row. name describes the update, as in store.Op.
func (s *Sender) delete(ctx context.Context, name string, key store.Key) error {
	return s.DB.Update(ctx, store.Op{Name: name, Now: s.Clock.Now(), Decide: func(tx *store.Tx) error {
		tx.SetRow(key, nil)
		return nil
	}})
}

// Sends returns the delivery record of a message for each device.
func (s *Sender) Sends(ctx context.Context, message string) ([]Send, error) {
	rows, err := sends.Rows(ctx, s.DB, store.List{
		Prefix: []store.Value{store.S(message)},
		Limit:  2 * maxDevices,
	})
	out := make([]Send, len(rows))
	for i, r := range rows {
		out[i] = *r
	}
	return out, err
}

// Send implements [notify.Sender]: it sends n to each of the recipient's devices that still needs
// it. It returns nil if at least one device received the message and none needs a retry. If no
// device is known to have received it and none needs a retry, but a send with an unknown
// outcome may not be repeated, the error has the outcome Unknown and wraps [notify.ErrNoRetry].
// If the recipient has no devices, or all of them rejected n, the error has CodePermanent.
func (s *Sender) Send(ctx context.Context, n push.Notification) error {
	to, err := devicesOf(ctx, s.DB, n.To)
	if err != nil {
		return retrytype.Reject(retrytype.CodeUnavailable,
			"delivery: cannot read the recipient's devices", err)
	}

	for _, name := range slices.Sorted(maps.Keys(s.Channels)) {
		if s.Channels[name].Direct {
			to = append(to, &Device{Recipient: n.To, ID: name, Provider: name, Address: n.To})
		}
	}

	before, err := s.Sends(ctx, n.ID)
	if err != nil {
		return retrytype.Reject(retrytype.CodeUnavailable,
			"delivery: cannot read the notification's earlier delivery attempts", err)
	}

	known, states := map[string]Send{}, map[State]bool{}
	for _, b := range before {
		known[b.Device] = b
		states[b.State] = true
	}

	for _, d := range to {
		if n.MaybeSent && known[d.ID].State == "" {
			known[d.ID], states[Unknown] = Send{State: Unknown}, true
		}
	}

	left := slices.DeleteFunc(to, func(d *Device) bool { return s.finished(n, known[d.ID], d) })
	now := s.Clock.Now()
	until, offset := now.Add(s.Timeout), 0
	if time.Duration(len(left))*minTimeout > s.Timeout { // rotate, so slow devices cannot starve others
		offset = int(now.Unix() % int64(len(left)))
	}

	var errs []error
	for i := range left {
		if !s.Clock.Now().Before(until) {
			errs = append(errs, errOutOfTime)
			break
		}
		d := left[(offset+i)%len(left)]
		timeout := max(minTimeout, s.Timeout/time.Duration(len(left)))
		state, err := s.deliver(ctx, n, d, known[d.ID], timeout)
		states[state] = true
		if err != nil {
			errs = append(errs, err)
		}
	}

	switch {
	case len(errs) > 0 || states[Sent]:
		return errors.Join(errs...)
	case states[Unknown]:
		return maybeSent(notify.ErrNoRetry)
	}

	return retrytype.Reject(retrytype.CodePermanent,
		"delivery: no device of the recipient accepted the notification", nil)
}

var (
	errOutOfTime = retrytype.Reject(retrytype.CodeUnavailable,
		"delivery: timed out before sending to all of the recipient's devices; the rest will be retried", nil)
	errNewAddress = retrytype.Reject(retrytype.CodeUnavailable,
		"delivery: the device address changed during the send", nil)
	errInterrupted = errors.New("the process that was sending the message stopped before recording the outcome")
	errInProgress  = &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeInProgress,
		RetryAfter: time.Minute,
		Message:    "delivery: another process is sending the message",
	}
)

// maybeSent wraps an error that occurred after the provider may have accepted the message. The
// result has the outcome Unknown, even if err itself, such as a failed database write, had no
// effect. It returns nil if err is nil.
func maybeSent(err error) error {
	if err == nil {
		return nil
	}
	return &retrytype.Error{
		Code:    retrytype.CodeUnknown,
		Message: "delivery: the message may have been sent",
		Err:     err,
	}
}

// finished reports whether n must not be sent to the device d again, given its delivery record b:
// it was sent or rejected, or its outcome is unknown and the policy allows no further copy.
func (s *Sender) finished(n push.Notification, b Send, d *Device) bool {
	if b.State == Unknown {
		policy := s.Channels[d.Provider].policyFor(n)
		return policy == AtMostOnce || policy == AtLeastOnce && b.copies > 0 && notify.CopyDelay(b.copies) == 0
	}
	return b.State == Sent || b.State == Rejected
}

// deliver makes one attempt to send n to one device and returns the resulting delivery state, which
// is empty if nothing was sent and the provider did not permanently reject n. An error means that
// the device needs a retry.
func (s *Sender) deliver(
	ctx context.Context,
	n push.Notification,
	d *Device,
	before Send,
	timeout time.Duration,
) (State, error) {
	channel, ok := s.Channels[d.Provider]
	if !ok {
		return "", nil // the provider is no longer configured
	}

	channel.Policy = channel.policyFor(n)

	calls := s.bulkheads[d.Provider]
	if !calls.enter() {
		return "", errStalled
	}
	defer calls.leave()

	r := Send{Message: n.ID, Device: d.ID, Provider: d.Provider}
	if channel.Policy != AtLeastOnce {
		if before.State == Sending && !clock.Stale(before.At, s.Clock.Now(), s.Timeout+lease) {
			return "", errInProgress
		}
		if before.State == Sending && channel.Policy == AtMostOnce {
			return Unknown, maybeSent(s.record(ctx, r, Unknown, errInterrupted))
		}
		if err := s.begin(ctx, r, before); err != nil {
			return "", err
		}
	}

	timed, cancel := s.Clock.WithTimeout(ctx, timeout)
	defer cancel()
	defer func() { calls.stalled.Store(timed.Err() != nil) }()

	var (
		receipt push.Receipt
		found   bool
		err     error
	)

	if before.State != "" && channel.Policy == Lookup {
		if receipt, found, err = channel.Provider.(Finder).Find(timed, n.ID); err != nil {
			return Unknown, maybeSent(errors.Join(s.record(ctx, r, Unknown, err), err))
		}
	}
	if !found {
		n.To = d.Address
		receipt, err = channel.Send(timed, n)
	}

	r.MessageID = clip.Text(receipt.MessageID, retrytype.MaxIDBytes)
	r.Replaces = receipt.Replaces
	if !channel.Collapses || n.ReplaceID == "" {
		r.copies = before.copies + 1
	}
	return s.recordOutcome(ctx, r, d, channel.Policy, err)
}

// begin stores the delivery r as SENDING ahead of the provider call. before is the record as it was
// read earlier; begin fails if another process has changed it since.
func (s *Sender) begin(ctx context.Context, r, before Send) error {
	r.State, r.At = Sending, s.Clock.Now()
	return s.DB.Update(ctx, store.Op{Name: "delivery.begin", Now: r.At, Decide: func(tx *store.Tx) error {
		current := sends.Get(tx, store.S(r.Message), store.S(r.Device))
		if current != nil && (current.State != before.State || !current.At.Equal(before.At)) {
			return errInProgress
		}
		sends.Put(tx, &r)
		return nil
	}})
}

// recordOutcome stores the outcome of a provider call and returns the delivery state. cause is the
// call's error, or nil. A returned error means that the device needs a retry.
func (s *Sender) recordOutcome(
	ctx context.Context,
	r Send,
	d *Device,
	policy Policy,
	cause error,
) (State, error) {
	code := retrytype.CodeOf(cause)
	notDone := retrytype.OutcomeOf(cause) == retrytype.NotDone

	switch {
	case cause == nil:
		return Sent, maybeSent(s.record(ctx, r, Sent, nil))
	case errors.Is(cause, push.ErrGone):
		return Rejected, s.removeGone(ctx, r, d)

	case notDone && (code == retrytype.CodePermanent || code == retrytype.CodeInvalid):
		return Rejected, s.record(ctx, r, Rejected, cause)
	case notDone && policy == AtLeastOnce:
		return "", cause

	case notDone: // nothing was sent, so the SENDING record must go
		return "", errors.Join(cause, s.delete(ctx, "delivery.release", sends.At(store.S(r.Message), store.S(r.Device))))
	case policy == AtLeastOnce && r.copies == 0:
		return Unknown, cause

	case policy == AtMostOnce || policy == AtLeastOnce && notify.CopyDelay(r.copies) == 0:
		return Unknown, maybeSent(s.record(ctx, r, Unknown, cause))
	case policy == AtLeastOnce:
		cause = &retrytype.Error{Code: retrytype.CodeUnknown, Message: "delivery: the message may have been sent", RetryAfter: notify.CopyDelay(r.copies), Err: cause}
	}
	return Unknown, errors.Join(cause, s.record(ctx, r, Unknown, cause))
}

// removeGone removes a device whose address is no longer valid. If the device has registered a new
// address in the meantime, it returns an error so that the message is retried.
func (s *Sender) removeGone(ctx context.Context, r Send, d *Device) error {
	db := store.Named(s.DB, "delivery.remove_device")
	removed, err := store.UpdateResult(ctx, db, s.Clock.Now(), func(tx *store.Tx) (bool, error) {
		sends.Delete(tx, store.S(r.Message), store.S(r.Device))
		return removeDevice(tx, d), nil
	})
	if err != nil {
		return err
	}
	if !removed {
		return errNewAddress
	}

	r.State, r.Reason = Rejected, push.ErrGone.Error()
	s.Observe(r)
	return nil
}

// record stores the state of the delivery r, with cause as its reason. It never overwrites SENT.
func (s *Sender) record(ctx context.Context, r Send, state State, cause error) error {
	if r.State, r.At = state, s.Clock.Now(); cause != nil {
		r.Reason = clip.Text(cause.Error(), clip.Reason)
	}

	s.Observe(r)
	return s.DB.Update(ctx, store.Op{
		Name: "delivery.record",
		Now:  r.At,
		Decide: func(tx *store.Tx) error {
			if current := sends.GetFresh(tx, store.S(r.Message), store.S(r.Device)); current == nil ||
				current.State != Sent {
				sends.Put(tx, &r)
			}
			return nil
		},
	})
}
