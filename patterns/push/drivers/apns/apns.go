// Package apns sends notifications through the Apple Push Notification service. It makes one
// attempt per call. A duplicate with the same Notification.ReplaceID replaces the original on
// screen (apns-collapse-id).
//
// This package is experimental: a minor release may redesign or remove it.
package apns

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"net/http"

	"github.com/sideshow/apns2"
	"github.com/sideshow/apns2/payload"
	"github.com/sideshow/apns2/token"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// APNs limits, in bytes
// (developer.apple.com/documentation/usernotifications/sending-notification-requests-to-apns).
const (
	maxCollapseID = 64
	maxPayload    = 4096
)

// Config holds the APNs credentials and endpoint.
type Config struct {
	// Key is the content of the .p8 file of an APNs authentication key. Required.
	Key []byte
	// KeyID and TeamID are the ten-character IDs from the Apple developer account. Required.
	KeyID, TeamID string
	// Topic is the app's bundle ID. Required.
	Topic string
	// URL is the APNs endpoint. Defaults to production; development builds need
	// https://api.sandbox.push.apple.com.
	URL string
	// HTTP sends the requests. Defaults to a client for HTTP/2.
	HTTP *http.Client
}

// Client sends notifications to the devices of one app. It is safe for concurrent use.
type Client struct {
	apns  *apns2.Client
	topic string
}

// New validates c and returns a Client.
func New(c Config) (*Client, error) {
	var errs []error
	for _, f := range []struct{ name, value string }{
		{"KeyID", c.KeyID},
		{"TeamID", c.TeamID},
		{"Topic", c.Topic},
	} {
		if f.value == "" {
			errs = append(errs, errors.New("apns: "+f.name+" is required"))
		}
	}

	key, err := token.AuthKeyFromBytes(c.Key)
	if err != nil {
		errs = append(errs, errors.New("apns: Key is not the content of a .p8 file"))
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}

	client := apns2.NewTokenClient(&token.Token{AuthKey: key, KeyID: c.KeyID, TeamID: c.TeamID})
	client.Host = cmp.Or(c.URL, apns2.HostProduction) // apns2 defaults to the sandbox
	if c.HTTP != nil {
		client.HTTPClient = c.HTTP
	}
	return &Client{client, c.Topic}, nil
}

// Check verifies that address is a device token, because it becomes part of the request path. Its
// errors have CodePermanent and the outcome NotDone (not sent).
func (*Client) Check(address string) error {
	if _, err := hex.DecodeString(address); err != nil || address == "" {
		return retrytype.Reject(retrytype.CodePermanent,
			"apns: the address is not a hexadecimal device token", push.ErrGone)
	}
	return nil
}

// Send sends a notification to the device whose token is n.To.
func (c *Client) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	if err := c.Check(n.To); err != nil {
		return push.Receipt{}, err
	}

	body, err := push.Fit(n, maxPayload, func(n push.Notification) ([]byte, error) {
		return payload.NewPayload().AlertTitle(n.Title).AlertBody(n.Body).Sound("default").MarshalJSON()
	})
	if err != nil {
		return push.Receipt{}, err
	}

	replaces := push.ShortID(n.ReplaceID, maxCollapseID)
	resp, err := c.apns.PushWithContext(ctx, &apns2.Notification{
		DeviceToken: n.To,
		Topic:       c.topic,
		CollapseID:  replaces,
		PushType:    apns2.PushTypeAlert,
		Payload:     body,
	})

	switch {
	case err != nil:
		return push.Receipt{}, push.TransportError(err)
	case resp.Sent() && resp.Reason == "":
		return push.Receipt{MessageID: resp.ApnsID, Replaces: replaces}, nil
	}
	return push.Receipt{}, c.classify(resp)
}

// classify converts an APNs error response to an error, based on its reason field. The status is not
// enough: 400 can mean an invalid notification, but also a bad device token or a wrong topic. If APNs
// reports that the authentication token has expired, classify also makes the next attempt create a new
// one.
func (c *Client) classify(resp *apns2.Response) error {
	out := push.StatusError(resp.StatusCode, nil, resp.Reason)
	switch resp.Reason {
	// Only Unregistered proves that the device is gone. BadDeviceToken does not: every device gets it
	// if the client uses the wrong environment (sandbox or production).
	case apns2.ReasonUnregistered:
		gone := push.GoneError(resp.StatusCode, resp.Reason)
		if !resp.Timestamp.IsZero() { // an app that has registered the token since then is installed again
			gone.Err = core.GoneSince{At: resp.Timestamp.Time, Err: gone.Err}
		}
		return gone
	case apns2.ReasonBadTopic, apns2.ReasonMissingTopic, apns2.ReasonTopicDisallowed, apns2.ReasonIdleTimeout,
		apns2.ReasonDeviceTokenNotForTopic: // with a wrong topic, every valid device gets this
		out.Outcome, out.Code = retrytype.NotDone, retrytype.CodeUnavailable
	case apns2.ReasonExpiredProviderToken: // force a new token for the next attempt
		out.Code = retrytype.CodeUnauthorized
		c.apns.Token.Lock()
		c.apns.Token.IssuedAt = 0
		c.apns.Token.Unlock()
	}
	return out
}
