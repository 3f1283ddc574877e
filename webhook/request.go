package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
)

// Endpoint is a receiver of webhooks.
type Endpoint struct {
	// URL is an http or https URL without credentials. Required.
	URL string `json:"url"`

	// Secrets sign the requests. Each is "whsec_" followed by 24 to 64 random bytes in base64. To
	// rotate one, list both until the receiver has switched: requests carry a signature for each.
	// At least one is required.
	Secrets []string `json:"secrets"`
}

// Check returns an error if the URL or a secret is invalid. The error message does not include the
// URL or the secrets.
func (e Endpoint) Check() error {
	_, err := e.keys()
	return err
}

// keys validates the endpoint's URL and secrets, and returns the secrets decoded as HMAC signing
// keys.
func (e Endpoint) keys() ([][]byte, error) {
	u, err := url.Parse(e.URL)
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil:
		return nil, errors.New("webhook: the URL must start with https:// or http://, and have a host and no credentials")
	case len(e.Secrets) == 0:
		return nil, errors.New("webhook: the endpoint needs at least one signing secret")
	}

	keys := make([][]byte, len(e.Secrets))
	for i, secret := range e.Secrets {
		encoded, ok := strings.CutPrefix(secret, "whsec_")
		keys[i], err = base64.StdEncoding.DecodeString(encoded)
		if !ok || err != nil || len(keys[i]) < 24 || len(keys[i]) > 64 {
			return nil, fmt.Errorf(`webhook: secret %d must be "whsec_" followed by 24 to 64 bytes in base64`, i+1)
		}
	}
	return keys, nil
}

// sign returns the value of the webhook-signature header.
func sign(keys [][]byte, id, timestamp string, body []byte) string {
	signatures := make([]string, len(keys))
	for i, key := range keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(id + "." + timestamp + "."))
		mac.Write(body)
		signatures[i] = "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
	}
	return strings.Join(signatures, " ")
}

// payload is the JSON body of a webhook request, as the Standard Webhooks specification recommends
// it.
type payload struct {
	Type      string          `json:"type"`
	Timestamp time.Time       `json:"timestamp"`
	Data      json.RawMessage `json:"data"`
}

// maxDrained is the most response body bytes that are read and discarded so that the connection can
// be reused. It also limits the size of the response headers in the default transport.
const maxDrained = 64 << 10

// post sends d to its endpoint in one HTTP request. Only a 2xx status acknowledges it.
func (p *publisher) post(ctx context.Context, d delivery) error {
	// A Failure from Config.Endpoint ends the delivery. After any other error, nothing was sent.
	request, err := p.newRequest(ctx, d)
	if core.IsStated[*retryproof.Failure](err) {
		return err
	}
	if err != nil {
		return retryproof.NoEffect(err)
	}

	// Use the transport directly, because an http.Client would follow redirects. After a redirect to a
	// login page, that page's 200 would be mistaken for an acknowledgement.
	response, err := p.config.Transport.RoundTrip(request)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return retryproof.NoEffect(err)
	}
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	_, _ = io.CopyN(io.Discard, response.Body, maxDrained)

	status := response.StatusCode
	if status/100 == 2 {
		return nil
	}

	message := "the endpoint returned status " + strconv.Itoa(status)
	now := extend.Config(p.client).Clock.Now()
	retryAfter, _ := httpx.ParseRetryAfter(response.Header.Get("Retry-After"), now)
	switch status {
	case http.StatusGone:
		return &retryproof.Failure{Code: "gone", Message: message}
	case http.StatusTooManyRequests:
		return fmt.Errorf("%s: %w", message, retryproof.Throttled(retryAfter))
	}

	// The outcome is unknown. The receiver may have handled the event before the error occurred,
	// whether the error came from the receiver or from a gateway in front of it.
	return &retrytype.Error{
		Outcome:    retrytype.Unknown,
		Code:       retrytype.CodeUnknown,
		Message:    message,
		RetryAfter: retryAfter,
	}
}

// newRequest builds the signed request for d, with the current URL and secrets of its endpoint.
func (p *publisher) newRequest(ctx context.Context, d delivery) (*http.Request, error) {
	endpoint, err := p.config.Endpoint(ctx, d.Endpoint)
	if err != nil {
		return nil, err
	}
	keys, err := endpoint.keys()
	if err != nil {
		return nil, err
	}

	body, err := json.Marshal(payload{Type: d.Type, Timestamp: d.At, Data: json.RawMessage(d.Body)})
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint.URL, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}

	timestamp := strconv.FormatInt(extend.Config(p.client).Clock.Now().Unix(), 10)
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("User-Agent", "retryproof-webhook")
	request.Header.Set("Webhook-Id", d.ID)
	request.Header.Set("Webhook-Timestamp", timestamp)
	request.Header.Set("Webhook-Signature", sign(keys, d.ID, timestamp, body))
	if d.Trace != "" {
		request.Header.Set("Traceparent", d.Trace)
	}
	return request, nil
}

// publicTransport returns a transport that connects only to public IP addresses, to prevent
// server-side request forgery. It checks each address after DNS resolution, which a check of the
// URL cannot do.
func publicTransport(idlePerHost int) *http.Transport {
	dialer := httppool.NewDialer()
	dialer.Control = func(_, address string, _ syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(address); err != nil || !isPublic(to.Addr()) {
			return errors.New("webhook: the endpoint's IP address is not public; set Config.Transport to allow it")
		}
		return nil
	}

	transport := httppool.NewTransport(idlePerHost)
	transport.Proxy = nil // The dialer would check the proxy's address instead of the endpoint's.
	transport.DialContext = dialer.DialContext
	transport.IdleConnTimeout = time.Minute
	transport.MaxResponseHeaderBytes = maxDrained
	return transport
}

// specialRanges are the IP ranges that the default transport blocks, in addition to the private
// ones. They are not publicly routable (RFC 6890), or embed an IPv4 address that could be private.
var specialRanges = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("168.63.129.16/32"), // Azure's services for the host, which only its machines can reach
	netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("240.0.0.0/4"),
	netip.MustParsePrefix("::/96"),
	netip.MustParsePrefix("64:ff9b::/32"),
	netip.MustParsePrefix("2001::/32"),
	netip.MustParsePrefix("2002::/16"),
}

func isPublic(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	special := slices.ContainsFunc(specialRanges, func(r netip.Prefix) bool { return r.Contains(a) })
	return a.IsGlobalUnicast() && !a.IsPrivate() && !special
}
