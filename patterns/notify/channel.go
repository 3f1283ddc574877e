package notify

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/retryproof/retryproof/patterns/push"
)

// Provider sends notifications to one kind of device.
type Provider interface {
	// Send submits a notification for the address n.To, without retries of its own.
	//
	// If nothing was sent, return an error from retrytype.Reject or retryproof.Throttled. It is retried,
	// unless its code is CodePermanent or CodeInvalid. The message is then listed as failed, and an
	// operator can send it again. Any other error is an unknown outcome.
	//
	// An error that wraps push.ErrGone ends the message without an operator, and unregisters the
	// device unless it has registered again. Never use it for a response that the sender's own settings
	// could cause.
	Send(ctx context.Context, n push.Notification) (push.Receipt, error)
}

// Finder is implemented by providers that can be searched for a message.
type Finder interface {
	// Find looks up a message by its Notification.ID. It returns false only if the provider
	// definitely did not accept the message, and an error if that cannot be determined yet.
	Find(ctx context.Context, id string) (push.Receipt, bool, error)
}

// Policy determines whether a message is sent again when it is unknown if the provider accepted it.
type Policy int

const (
	// AtLeastOnce sends the message again, and risks a duplicate. The recipient sees at most three copies,
	// or one if Channel.Collapses applies. Use it for messages that must arrive, such as receipts.
	AtLeastOnce Policy = iota

	// AtMostOnce leaves the message to an operator. Use it for messages that the recipient can request
	// again, such as one-time passwords, and for marketing. net/http can still send a message twice, if
	// a push service refuses an HTTP/2 stream that it has run.
	AtMostOnce

	// Lookup searches the provider, and sends the message again only if it is not there. The provider must
	// implement [Finder].
	Lookup
)

// Channel is a provider together with its settings.
type Channel struct {
	Provider

	// Policy applies to the messages whose Type is not in PolicyByType. Defaults to AtLeastOnce.
	Policy       Policy
	PolicyByType map[string]Policy

	// Direct means that every notification is sent through this provider with the recipient's ID as
	// the address, so it needs no registered device.
	Direct bool

	// Collapses means that the recipient sees one copy of the messages that have the same ReplaceID, as
	// with push services. [AtLeastOnce] then sends those again without limit.
	Collapses bool
}

func (c Channel) policyFor(m Message) Policy {
	if policy, ok := c.PolicyByType[m.Type]; ok {
		return policy
	}
	return c.Policy
}

func (c Channel) validate() error {
	policies := append(slices.Sorted(maps.Values(c.PolicyByType)), c.Policy)
	_, canFind := c.Provider.(Finder)

	switch {
	case c.Provider == nil:
		return errors.New("it has no Provider")
	case slices.Min(policies) < AtLeastOnce, slices.Max(policies) > Lookup:
		return errors.New("the policy must be AtLeastOnce, AtMostOnce or Lookup")
	case slices.Contains(policies, Lookup) && !canFind:
		return errors.New("the Lookup policy requires a provider that implements Finder")
	}
	return nil
}

// Sender is a push service that addresses users rather than devices. Its errors are as for [Provider].
type Sender interface {
	Send(ctx context.Context, n push.Notification) error
}

// DirectChannel returns the channel for a push service that addresses users.
func DirectChannel(s Sender) Channel {
	return Channel{Provider: senderProvider{s}, Direct: true, Collapses: true}
}

type senderProvider struct{ sender Sender }

func (p senderProvider) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	return push.Receipt{}, p.sender.Send(ctx, n)
}
