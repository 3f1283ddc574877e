package pushtest

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"
)

// Browser holds the keys of a Web Push subscription.
type Browser struct {
	key  *ecdh.PrivateKey
	auth []byte
}

// NewBrowser returns a fake browser with new keys for a Web Push subscription.
func NewBrowser(t testing.TB) *Browser {
	t.Helper()
	b := &Browser{newKey(t), make([]byte, 16)}
	_, _ = rand.Read(b.auth)
	return b
}

func newKey(t testing.TB) *ecdh.PrivateKey {
	t.Helper()
	key, err := ecdh.P256().GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

var base64url = base64.RawURLEncoding

// VAPIDKeys generates a sender key pair in the format of "web-push generate-vapid-keys".
func VAPIDKeys(t testing.TB) (public, private string) {
	t.Helper()
	key := newKey(t)
	return base64url.EncodeToString(key.PublicKey().Bytes()), base64url.EncodeToString(key.Bytes())
}

// Subscription returns the browser's PushSubscription JSON for an endpoint.
func (b *Browser) Subscription(endpoint string) string {
	return fmt.Sprintf(`{"endpoint":%q,"expirationTime":null,"keys":{"p256dh":%q,"auth":%q}}`,
		endpoint, base64url.EncodeToString(b.key.PublicKey().Bytes()), base64url.EncodeToString(b.auth))
}

// decrypt decrypts a message according to RFC 8291.
func (b *Browser) decrypt(body []byte) ([]byte, error) {
	if len(body) < 86 {
		return nil, errors.New("the body is shorter than the 86-byte encryption header")
	}

	// The header has a 16-byte salt, 5 bytes of lengths, and the sender's 65-byte public key.
	salt, sender, text := body[:16], body[21:86], body[86:]
	public, err := ecdh.P256().NewPublicKey(sender)
	if err != nil {
		return nil, err
	}

	secret, err := b.key.ECDH(public)
	if err != nil {
		return nil, err
	}

	// hkdf.Key cannot fail for these lengths.
	ikm, _ := hkdf.Key(
		sha256.New,
		secret,
		b.auth,
		"WebPush: info\x00"+string(b.key.PublicKey().Bytes())+string(sender),
		32,
	)

	key, _ := hkdf.Key(sha256.New, ikm, salt, "Content-Encoding: aes128gcm\x00", 16)
	nonce, _ := hkdf.Key(sha256.New, ikm, salt, "Content-Encoding: nonce\x00", 12)
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}

	gcm, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}

	plain, err := gcm.Open(nil, nonce, text, nil)

	// The text is padded with the delimiter 0x02 and zeros.
	return []byte(strings.TrimRight(string(plain), "\x00\x02")), err
}

// Contact is the VAPID contact that [Browser.ReadWebPush] expects.
const Contact = "ops@example.com"

var (
	vapid = regexp.MustCompile(`^vapid t=[\w-]+\.([\w-]+)\.[\w-]+, ?k=[\w-]+$`)
	topic = regexp.MustCompile(`^[\w-]{0,32}$`)
)

// ReadWebPush validates a request against the Web Push requirements and decrypts its message.
func (b *Browser) ReadWebPush(r *http.Request) (Message, error) {
	data, err := io.ReadAll(r.Body)
	errs := []error{err}
	plain, err := b.decrypt(data)
	var m Message
	errs = append(errs, err, json.Unmarshal(plain, &m))
	var claims struct {
		Aud, Sub string
		Exp      int64
	}

	if found := vapid.FindStringSubmatch(r.Header.Get("Authorization")); found != nil {
		text, _ := base64url.DecodeString(found[1])
		errs = append(errs, json.Unmarshal(text, &claims))
	}

	return m, errors.Join(append(errs, checkRules(map[string]bool{
		"the push service's origin as the VAPID audience": claims.Aud == "https://"+r.Host,
		"a contact address as the VAPID subject":          claims.Sub == "mailto:"+Contact,
		"a VAPID token that expires within 24 hours":      time.Until(time.Unix(claims.Exp, 0)) < 24*time.Hour,
		"Content-Encoding: aes128gcm":                     r.Header.Get("Content-Encoding") == "aes128gcm",
		"a TTL header":                                    r.Header.Get("TTL") != "",
		"a Topic header of at most 32 characters":         topic.MatchString(r.Header.Get("Topic")),
		"a notification tag equal to the Topic header":    r.Header.Get("Topic") == m.Tag,
		"a body of at most 4096 bytes":                    len(data) <= 4096,
	}))...)
}
