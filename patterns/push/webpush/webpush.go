// Package webpush sends notifications to browsers (RFC 8030, RFC 8291, VAPID of RFC 8292).
// It sends once per call and never retries by itself.
//
// A message is JSON with title, body and tag for the page's service worker, which shows it.
// The Topic replaces what still waits for a browser that is off, and the tag what shows
// already: both come from the replace id.
package webpush

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	webpushlib "github.com/SherClockHolmes/webpush-go"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/push"
)

const (
	// maxTopic is that of RFC 8030, section 5.4, in base64url characters.
	maxTopic = 32
	// maxMessage is what fits a record of 4096 bytes with its header, tag and delimiter.
	maxMessage = 4096 - 86 - 16 - 1
	// ttl is how long a push service keeps a message for a browser that is off.
	ttl = 24 * time.Hour
)

// Browsers are the push services of Chrome, Firefox, Safari and Edge.
var Browsers = []string{"fcm.googleapis.com", ".push.services.mozilla.com", ".push.apple.com", ".notify.windows.com"}

// Config is who sends. Make the keys once and keep them: subscriptions belong to them.
type Config struct {
	// PublicKey and PrivateKey are the VAPID key pair, in base64url. Required.
	PublicKey, PrivateKey string
	// Contact is where the push service's people reach yours: an e-mail address or an https
	// URL. Required.
	Contact string
	// Hosts are the push services that subscriptions may name: anybody can register one, and
	// this server would send to any address inside your network. Each is a host, with a port
	// unless that is 443; one that begins with a dot stands for all below it. Defaults to Browsers.
	Hosts []string
	// HTTP sends the requests; redirects are not followed. Defaults to one without settings.
	HTTP *http.Client
}

// Client sends notifications to browsers. Safe for concurrent use.
type Client struct {
	config Config
}

// New returns a client, or everything that is missing.
func New(c Config) (*Client, error) {
	var errs []error
	for _, f := range []struct{ name, value string }{{"PublicKey", c.PublicKey}, {"PrivateKey", c.PrivateKey}, {"Contact", c.Contact}} {
		if f.value == "" {
			errs = append(errs, errors.New("webpush: "+f.name+" is missing"))
		}
	}
	if c.Hosts == nil {
		c.Hosts = Browsers
	}
	for _, host := range c.Hosts {
		if u, err := url.Parse("https://" + strings.TrimPrefix(host, ".")); err != nil || u.Hostname() == "" || "https://"+u.Host != u.String() || strings.ContainsAny(host, "*%") {
			errs = append(errs, fmt.Errorf("webpush: Hosts are like push.example.com, push.example.com:8443 or .push.example.com, not %q", host))
		}
	}
	c.HTTP = push.WithoutRedirects(c.HTTP)
	return &Client{c}, errors.Join(errs...)
}

// Check refuses what is no subscription with a push service that we send to, NotDone with
// CodePermanent and push.ErrGone.
func (c *Client) Check(subscription string) error {
	_, err := c.read(subscription)
	return err
}

func (c *Client) read(text string) (*webpushlib.Subscription, error) {
	rejected := func(why string) error { return retryproof.Reject(retryproof.CodePermanent, why, push.ErrGone) }
	s := &webpushlib.Subscription{}
	if json.Unmarshal([]byte(text), s) != nil || s.Keys.Auth == "" || s.Keys.P256dh == "" {
		return nil, rejected("the subscription is not the JSON of a browser's")
	}
	u, err := url.Parse(s.Endpoint)
	if err != nil || u.Scheme != "https" || u.User != nil {
		return nil, rejected("the subscription's endpoint is no https URL")
	}
	to := strings.TrimSuffix(u.Host, ":443")
	for _, host := range c.config.Hosts {
		if to == host || strings.HasPrefix(host, ".") && strings.HasSuffix(to, host) {
			return s, nil
		}
	}
	return nil, rejected("the subscription's push service is none that we send to")
}

// Send sends a notification to the browser whose subscription, as JSON, is n.To.
func (c *Client) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	to, err := c.read(n.To)
	if err != nil {
		return push.Receipt{}, err
	}
	replaces := push.ShortID(n.ReplaceID, maxTopic)
	message, err := push.Fit(n, maxMessage, func(n push.Notification) ([]byte, error) {
		return json.Marshal(map[string]string{"title": n.Title, "body": n.Body, "tag": replaces})
	})
	if err != nil {
		return push.Receipt{}, err
	}
	// The library's errors before the request are about the subscription's keys.
	sent := &trackingClient{client: c.config.HTTP}
	resp, err := webpushlib.SendNotificationWithContext(ctx, message, to, &webpushlib.Options{
		HTTPClient: sent, Subscriber: c.config.Contact, VAPIDPublicKey: c.config.PublicKey, VAPIDPrivateKey: c.config.PrivateKey,
		Topic: replaces, TTL: int(ttl / time.Second), Urgency: webpushlib.UrgencyHigh,
	})
	switch {
	case err != nil && !sent.tried:
		return push.Receipt{}, retryproof.Reject(retryproof.CodeInvalid, "the message cannot be encrypted for the subscription", nil)
	case err != nil:
		return push.Receipt{}, push.TransportError(err)
	}
	defer func() { _ = resp.Body.Close() }()
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, 64<<10)) // so that the connection is used again
	switch resp.StatusCode {
	case http.StatusCreated, http.StatusAccepted, http.StatusNoContent, http.StatusOK:
		return push.Receipt{MessageID: messageID(resp.Header.Get("Location")), Replaces: replaces}, nil
	case http.StatusNotFound:
		return push.Receipt{}, push.GoneError(resp.StatusCode, "")
	}
	return push.Receipt{}, push.StatusError(resp.StatusCode, resp.Header, "")
}

// messageID is the last part of the message's address at the push service.
func messageID(location string) string {
	if location == "" {
		return ""
	}
	return path.Base(location)
}

// trackingClient notes that a request was sent.
type trackingClient struct {
	client *http.Client
	tried  bool
}

func (o *trackingClient) Do(r *http.Request) (*http.Response, error) {
	o.tried = true
	return o.client.Do(r) //nolint:gosec // read has checked the host
}
