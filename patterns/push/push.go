// Package push defines the types and error classification shared by notification provider drivers.
//
// Like the API for driver authors, this package may change in a minor release.
package push

import (
	"errors"
	"sort"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
)

// Notification is a message for one recipient. Push providers have no idempotency keys; instead, a
// duplicate with the same ReplaceID replaces the original on screen.
type Notification struct {
	// ID is the same on every attempt to send this message. Providers that support status lookups
	// find the message by it.
	ID string
	// Type is the kind of message, such as "receipt". It is not sent to the provider.
	Type string
	// To is the recipient's ID. Before the notification reaches a provider's client, such as
	// apns.Client, it is replaced by a device token, push subscription or email address.
	To string
	// ReplaceID identifies what the notification is about, such as a payment ID. On the device, it
	// replaces an earlier notification with the same ReplaceID.
	ReplaceID string
	Title     string
	Body      string
}

// Receipt is a provider's acknowledgement of a notification.
type Receipt struct {
	// MessageID is the ID assigned by the provider, if any.
	MessageID string
	// Replaces is Notification.ReplaceID in the form that was sent to the provider, which may be a
	// digest. It is empty if none was sent.
	Replaces string
}

// ErrGone is wrapped by errors that mark a device address as permanently invalid.
var ErrGone = errors.New("the device address is no longer valid")

// ShortID adapts a Notification.ReplaceID to a provider's limits. It returns id if that fits in
// maxBytes and contains only ASCII letters, digits, '-' and '_'. Otherwise it returns a
// 32-character digest, which all providers accept.
func ShortID(id string, maxBytes int) string {
	plain := len(id) <= maxBytes
	for _, r := range id {
		plain = plain &&
			(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_')
	}
	if plain {
		return id
	}
	const prefix = "r_"
	return string(retrytype.Derive("r", id))[len(prefix):]
}

// Fit encodes n in at most maxBytes. If necessary, it truncates the body at a character boundary
// and appends an ellipsis. If n still does not fit, the error has CodeInvalid and the outcome
// NotDone.
func Fit(n Notification, maxBytes int, encode func(Notification) ([]byte, error)) ([]byte, error) {
	data, err := encode(n)
	if err == nil && len(data) > maxBytes {
		whole := clip.Text(n.Body, max(maxBytes, 0))

		// Encoding can expand the text, so search for the longest prefix whose encoding fits.
		// shortened also sets err, which is checked below.
		shortened := func(keep int) []byte {
			n.Body = clip.Text(whole, keep) + "…"
			data, err = encode(n)
			return data
		}
		tooLong := sort.Search(len(whole), func(keep int) bool { return len(shortened(keep)) > maxBytes })
		data = shortened(max(0, tooLong-1))
	}

	switch {
	case err != nil:
		return nil, retrytype.Reject(retrytype.CodeInvalid, "the notification cannot be encoded", err)
	case len(data) > maxBytes:
		return nil, retrytype.Reject(retrytype.CodeInvalid,
			"the notification is too long for the provider, even without its body", nil)
	}
	return data, nil
}
