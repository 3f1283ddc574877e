package pushtest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"testing"
)

// The device token and bundle ID that [ReadAPNs] expects.
const (
	IPhone = "00fc13adff785122b4ad28809a3420982341241421348097878e577c991de8f0"
	App    = "com.example.shop"
)

// AppleKey generates an APNs authentication key in .p8 format.
func AppleKey(t testing.TB) []byte {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return pemOf(t, k)
}

func pemOf(t testing.TB, key any) []byte {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

var bearer = regexp.MustCompile(`^bearer [\w-]+\.[\w-]+\.[\w-]+$`)

// ReadAPNs decodes a request and validates it against the APNs requirements.
func ReadAPNs(r *http.Request) (Message, error) {
	data, err := io.ReadAll(r.Body)
	var body struct {
		APS struct {
			Alert struct{ Title, Body string }
		} `json:"aps"`
	}

	err = errors.Join(err, json.Unmarshal(data, &body))
	message := Message{
		Tag:   r.Header.Get("Apns-Collapse-Id"),
		Title: body.APS.Alert.Title,
		Body:  body.APS.Alert.Body,
	}
	return message, errors.Join(err, checkRules(map[string]bool{
		"HTTP/2": r.ProtoMajor == 2,
		"a POST to /3/device/TOKEN": r.Method == "POST" &&
			r.URL.Path == "/3/device/"+IPhone,
		"a bearer token in the Authorization header": bearer.MatchString(r.Header.Get("Authorization")),
		"the app's bundle ID in apns-topic":          r.Header.Get("Apns-Topic") == App,
		"apns-push-type: alert":                      r.Header.Get("Apns-Push-Type") == "alert",
		"an apns-collapse-id of at most 64 bytes":    len(r.Header.Get("Apns-Collapse-Id")) <= 64,
		"a payload of at most 4096 bytes":            len(data) <= 4096,
	}))
}

// checkRules returns an error that lists the push provider's requirements that a request violates.
// rules maps each requirement's description to whether it is met.
func checkRules(rules map[string]bool) error {
	var errs []error
	for what, ok := range rules { // order: every error is reported
		if !ok {
			errs = append(errs, fmt.Errorf("the push provider requires %s", what))
		}
	}
	return errors.Join(errs...)
}
