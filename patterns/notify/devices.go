package notify

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Device is a phone, browser or mailbox at which a recipient receives notifications.
type Device struct {
	Recipient string
	// ID identifies the app installation for its lifetime. Registering the same ID again replaces
	// the address.
	ID string
	// Provider names the provider that sends to this device. It must be a key of Config.Channels.
	Provider string
	// Address is the device token, push subscription or email address. It grants the ability to
	// send to the device, so it is never logged.
	Address string
	// SeenAt is the time of the device's latest registration.
	SeenAt time.Time
}

const (
	// maxDevices is the maximum number of devices per recipient. A new device evicts the least
	// recently registered one.
	maxDevices = 20
	maxAddress = 4096
)

// digest returns a short, indexed hash of the address. Registration uses it to find other devices
// with the same address.
func (d Device) digest() retrytype.ID { return retrytype.Derive("address", d.Provider, d.Address) }

// devices is the table of registered devices. A row expires 270 days after its latest registration,
// when Firebase considers an inactive token stale
// (firebase.google.com/docs/cloud-messaging/manage-tokens).
var devices = store.NewTable("devices", func(d *Device, c *store.Columns) {
	store.Text(c, "recipient", &d.Recipient)
	store.Text(c, "device", &d.ID)
	c.Key()
	c.Changes()
	store.Text(c, "provider", &d.Provider)
	store.Text(c, "address", &d.Address)
	store.Text(c, "digest", new(d.digest()))
	c.Time("seen_at", &d.SeenAt)
},
	store.Index{Name: "addresses", By: []string{"digest"}},
	store.Index{Name: "seen", By: []string{"seen_at"}},
).Expires(store.Expiry{Index: "seen", After: 270 * 24 * time.Hour})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{devices.Schema} }

// check validates d. Its errors have CodeInvalid and the outcome NotDone (no effect).
func (d Device) check() error {
	if d.Recipient == "" || d.ID == "" || d.Provider == "" || d.Address == "" ||
		len(d.Address) > maxAddress {
		return store.Invalid("a device requires a recipient, an ID, a provider and an address of at most 4096 bytes")
	}
	if err := retrytype.CheckIDs("the device's recipient, ID or provider", d.Recipient, d.ID, d.Provider); err != nil {
		return err
	}
	return retrytype.CheckText("device address", d.Address)
}

// HasDevices reports whether any channel needs registered devices.
func (n *Notifier[Tx]) HasDevices() bool { return n.core.hasDevices() }

func (n *notifier) hasDevices() bool { return len(n.direct) < len(n.config.Channels) }

// Register stores or replaces the address of a device, and removes that address from any other
// device or recipient. An unconfigured provider or an invalid address is rejected with CodeInvalid.
func (n *Notifier[Tx]) Register(ctx context.Context, d Device) error {
	return n.core.register(ctx, d)
}

// register implements [Notifier.Register]. A provider that has a Check method validates the address
// first.
func (n *notifier) register(ctx context.Context, d Device) error {
	d.SeenAt = n.now()
	if err := d.check(); err != nil {
		return err
	}

	channel, ok := n.config.Channels[d.Provider]
	if !ok || channel.Direct {
		return store.Invalid("the device's push provider is unknown or does not accept device registrations")
	}
	if checker, ok := channel.Provider.(interface{ Check(address string) error }); ok {
		if err := checker.Check(d.Address); err != nil {
			return retrytype.Reject(retrytype.CodeInvalid, "the device address is not valid for this provider", err)
		}
	}
	return register(ctx, n.db, d)
}

// Unregister removes a device, for example when its user signs out.
func (n *Notifier[Tx]) Unregister(ctx context.Context, recipient, device string) error {
	return n.core.unregister(ctx, recipient, device)
}

func (n *notifier) unregister(ctx context.Context, recipient, device string) error {
	return n.db.Update(ctx, store.Op{Name: "device.unregister", Now: n.now(), Decide: func(tx *store.Tx) error {
		devices.Delete(tx, store.S(recipient), store.S(device))
		return nil
	}})
}

// eraseDevices is the control.Eraser that unregisters a recipient's devices, one page per call. It
// returns a non-empty cursor if more may remain. The cursor's value is irrelevant, because each call
// starts with the devices that are left.
func (n *notifier) eraseDevices(ctx context.Context, recipient, _ string, report *control.Erasure) (string, error) {
	own, err := devicesOf(ctx, n.db, recipient)
	if err != nil {
		return "", err
	}
	for _, d := range own {
		if err := n.unregister(ctx, recipient, d.ID); err != nil {
			return "", err
		}
		report.Erased++
	}

	// devicesOf returns at most maxDevices rows. Concurrent registrations can leave a recipient with
	// more devices than that, so a full page may not be the last.
	if len(own) == maxDevices {
		return "more", nil
	}
	return "", nil
}

// register stores a device and removes earlier registrations of its address, so that a previous user's
// messages do not appear on it. If the recipient already has maxDevices other devices, it also removes
// the least recently registered one.
func register(ctx context.Context, db store.DB, d Device) error {
	evicted, err := devices.Rows(ctx, db, store.List{
		Index:  "addresses",
		Prefix: []store.Value{store.S(d.digest())},
		Limit:  100,
	})
	if err != nil {
		return err
	}

	own, err := devicesOf(ctx, db, d.Recipient)
	if err != nil {
		return err
	}
	if len(own) == maxDevices &&
		!slices.ContainsFunc(own, func(o *Device) bool { return o.ID == d.ID }) {
		evicted = append(evicted, slices.MinFunc(own, func(a, b *Device) int {
			return a.SeenAt.Compare(b.SeenAt)
		}))
	}

	return db.Update(ctx, store.Op{
		Name: "device.register",
		Now:  d.SeenAt,
		Decide: func(tx *store.Tx) error {
			for _, old := range evicted {
				removeDevice(tx, old)
			}
			devices.Put(tx, &d)
			return nil
		},
	})
}

// removeDevice deletes the device d. If the device has registered another address since d was read,
// it does nothing and returns false.
func removeDevice(tx *store.Tx, d *Device) bool {
	current := devices.Get(tx, store.S(d.Recipient), store.S(d.ID))
	if current != nil && (current.Provider != d.Provider || current.Address != d.Address) {
		return false
	}
	devices.Delete(tx, store.S(d.Recipient), store.S(d.ID))
	return true
}

func devicesOf(ctx context.Context, db store.DB, recipient string) ([]*Device, error) {
	return devices.Rows(ctx, db, store.List{Prefix: []store.Value{store.S(recipient)}, Limit: maxDevices})
}
