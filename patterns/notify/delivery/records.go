package delivery

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Device is where a provider reaches one phone, browser or mailbox of a person.
type Device struct {
	Recipient string
	// ID is the installation's own name, the same for as long as the app is there. A new
	// address of it replaces the old one.
	ID string
	// Provider is a name in Config.Channels.
	Provider string
	// Address is what the provider calls it: a token, a subscription, a mail address. Whoever
	// current it can send to the device, so it never reaches a log.
	Address string
	// SeenAt is when it was registered last.
	SeenAt time.Time
}

// State is how far the sending of a message to one device has come.
type State string

const (
	// Sending: somebody is sending, or died while doing it.
	Sending State = "SENDING"
	// Unknown: a try ended, and nobody knows whether the provider took the message.
	Unknown State = "UNKNOWN"
	// Sent: the provider took it.
	Sent State = "SENT"
	// Rejected: the provider never will, and Send.Reason says why.
	Rejected State = "REJECTED"
)

// Send is the record of one message to one device.
type Send struct {
	// Message is the notification's id.
	Message  string
	Device   string
	Provider string
	State    State
	// MessageID is the provider's name of the message, and Replaces what it took the place of;
	// see push.Receipt.
	MessageID, Replaces string
	Reason              string
	// At is when the state was written.
	At time.Time
}

const (
	// maxDevices is how many a person has: another one takes the place of that which was
	// registered longest ago.
	maxDevices = 20
	maxAddress = 4096
)

type deviceRow struct {
	Device
	// digest finds an address, which may be long, and whose it was before.
	digest string
}

// Firebase calls a token stale after 270 days without a sign of life
// (firebase.google.com/docs/cloud-messaging/manage-tokens).
var devices = store.NewTable("devices", func(d *deviceRow, c *store.Columns) {
	store.Text(c, "recipient", &d.Recipient)
	store.Text(c, "device", &d.ID)
	c.Key()
	c.Changes()
	store.Text(c, "provider", &d.Provider)
	store.Text(c, "address", &d.Address)
	store.Text(c, "digest", &d.digest)
	c.Time("seen_at", &d.SeenAt)
}, store.Index{Name: "addresses", By: []string{"digest"}}, store.Index{Name: "seen", By: []string{"seen_at"}}).
	Expires(store.Expiry{Index: "seen", After: 270 * 24 * time.Hour})

var sends = store.NewTable("deliveries", func(s *Send, c *store.Columns) {
	store.Text(c, "message", &s.Message)
	store.Text(c, "device", &s.Device)
	c.Key()
	c.Changes()
	store.Text(c, "provider", &s.Provider)
	store.Text(c, "state", &s.State)
	store.Text(c, "message_id", &s.MessageID)
	store.Text(c, "replaces", &s.Replaces)
	store.Text(c, "reason", &s.Reason)
	c.Time("at", &s.At)
}, store.Index{Name: "at", By: []string{"at"}}).Expires(store.Expiry{Index: "at", After: 90 * 24 * time.Hour})

// Tables are those of devices and of what was sent to them.
func Tables() []*store.Schema { return []*store.Schema{devices.Schema, sends.Schema} }

func (d Device) at() store.Key { return devices.At(store.S(d.Recipient), store.S(d.ID)) }

// Check refuses what no store can keep, NotDone with CodeInvalid.
func (d Device) Check() error {
	if d.Recipient == "" || d.ID == "" || d.Provider == "" || d.Address == "" || len(d.Address) > maxAddress {
		return retryproof.Reject(retryproof.CodeInvalid, "a device has an id, a provider and an address of at most 4096 bytes", nil)
	}
	if err := retryproof.CheckIDs("the id or the provider of a device", d.Recipient, d.ID, d.Provider); err != nil {
		return err
	}
	return retryproof.CheckText("the address of a device", d.Address)
}

// register keeps a device. Whoever had its address before has given the phone away, or signed
// out: messages for them must not show on it.
func register(ctx context.Context, db store.DB, d Device) error {
	digest := string(retryproof.Derive("address", d.Provider, d.Address))
	evicted, err := devices.Rows(ctx, db, store.List{Index: "addresses", Prefix: []store.Value{store.S(digest)}, Limit: 100})
	if err != nil {
		return err
	}
	own, err := devices.Rows(ctx, db, store.List{Prefix: []store.Value{store.S(d.Recipient)}, Limit: maxDevices})
	if err != nil {
		return err
	}
	if len(own) == maxDevices && !slices.ContainsFunc(own, func(o *deviceRow) bool { return o.ID == d.ID }) {
		evicted = append(evicted, slices.MinFunc(own, func(a, b *deviceRow) int { return a.SeenAt.Compare(b.SeenAt) }))
	}
	return db.Update(ctx, store.Op{Name: "delivery.register", Now: d.SeenAt, Decide: func(tx *store.Tx) error {
		for _, old := range evicted {
			removeDevice(tx, old.Device)
		}
		devices.Put(tx, &deviceRow{d, digest})
		return nil
	}})
}

// removeDevice removes a device, unless it has another address by now; then it is false.
func removeDevice(tx *store.Tx, d Device) bool {
	current := devices.Get(tx, d.at().Values()...)
	if current != nil && (current.Provider != d.Provider || current.Address != d.Address) {
		return false
	}
	devices.Delete(tx, d.at().Values()...)
	return true
}

func devicesOf(ctx context.Context, db store.DB, recipient string) ([]Device, error) {
	rows, err := devices.Rows(ctx, db, store.List{Prefix: []store.Value{store.S(recipient)}, Limit: maxDevices})
	out := make([]Device, len(rows))
	for i, r := range rows {
		out[i] = r.Device
	}
	return out, err
}
