// Package push holds the nouns of a push provider, the outside company that
// shows a notification on a phone, and what all drivers say about its answers.
package push

import (
	"errors"
	"sort"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
)

// Notification is one message for one person. Providers take no idempotency
// key; a repeat with the same ReplaceID takes the place of the first on the
// screen instead of stacking up.
type Notification struct {
	// ID names the message, the same for each try: for providers that can be asked for it.
	ID string
	// To is the person, for example the buyer's id. For a driver it is where the
	// provider reaches one device of theirs: a token, a subscription, a mailbox.
	To string
	// ReplaceID names the thing that is announced, for example the payment id.
	ReplaceID string
	Title     string
	Body      string
}

// Receipt is what a provider said when it took a notification.
type Receipt struct {
	// MessageID is the provider's name of the message; empty when it gives none.
	MessageID string
	// Replaces is what the message replaces on the screen, as it was told to the
	// provider; empty when it stacks.
	Replaces string
}

// ErrGone is the cause of a refusal that says that the address leads to nobody any more.
var ErrGone = errors.New("the address is gone")

// ShortID is a replace id for a provider that takes so many bytes: itself, or its digest
// when it is longer or has other characters than letters, digits, '-' and '_'. The digest
// has 32 bytes, which all providers take.
func ShortID(id string, maxBytes int) string {
	plain := len(id) <= maxBytes
	for _, r := range id {
		plain = plain && (r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_')
	}
	if plain {
		return id
	}
	const prefix = "r_"
	return string(core.Derive("r", id))[len(prefix):]
}

// Fit encodes a notification in most bytes. One that is longer loses the end of its body,
// between two characters, and shows that with an ellipsis. What cannot be made to fit is
// refused, NotDone with CodeInvalid.
func Fit(n Notification, maxBytes int, encode func(Notification) ([]byte, error)) ([]byte, error) {
	data, err := encode(n)
	if err == nil && len(data) > maxBytes {
		whole := clip.Text(n.Body, max(maxBytes, 0))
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
		return nil, core.Reject(core.CodeInvalid, "the notification cannot be encoded", err)
	case len(data) > maxBytes:
		return nil, core.Reject(core.CodeInvalid, "the notification is too long for the provider, even without its body", nil)
	}
	return data, nil
}
