package pushtest

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// Android is the registration token that [ReadFCM] expects.
const Android = "bk3RNwTe3H0:CI2k_HHwgIpoDKCIZvvDMExUdFQ3P1"

// Google is a fake OAuth token server for service accounts of the project "shop".
type Google struct {
	*httptest.Server
	// Issued counts the access tokens issued. While Rejects is true, token requests fail.
	Issued  atomic.Int64
	Rejects atomic.Bool
}

// NewGoogle starts a fake Google OAuth token server.
func NewGoogle(t testing.TB) *Google {
	s := &Google{}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if s.Rejects.Load() {
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, `{"error":"invalid_grant"}`)
			return
		}
		_, _ = fmt.Fprintf(w,
			`{"access_token":"t%d","token_type":"Bearer","expires_in":3600}`, s.Issued.Add(1))
	}))

	t.Cleanup(s.Close)
	return s
}

// Account generates Google service account credentials, in JSON format, that obtain access tokens
// from this fake server.
func (s *Google) Account(t testing.TB) []byte {
	t.Helper()
	k, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}

	account, err := json.Marshal(map[string]string{
		"type":         "service_account",
		"project_id":   "shop",
		"client_email": "push@shop.iam.gserviceaccount.com",
		"token_uri":    s.URL,
		"private_key":  string(pemOf(t, k)),
	})
	if err != nil {
		t.Fatal(err)
	}
	return account
}

// ReadFCM decodes a request and validates it against the FCM requirements.
func ReadFCM(r *http.Request) (Message, error) {
	data, err := io.ReadAll(r.Body)
	var body struct {
		Message struct {
			Token        string
			Notification struct{ Title, Body string }
			Android      struct {
				CollapseKey  string
				Notification struct{ Tag string }
			}
			Apns struct{ Headers map[string]string }
		}
	}

	err = errors.Join(err, json.Unmarshal(data, &body))
	m := body.Message
	message := Message{
		Tag:   m.Android.Notification.Tag,
		Title: m.Notification.Title,
		Body:  m.Notification.Body,
	}
	return message, errors.Join(err, checkRules(map[string]bool{
		"a POST to the project's messages:send path": r.Method == "POST" &&
			r.URL.Path == "/v1/projects/shop/messages:send",
		"an OAuth access token as the bearer token": strings.HasPrefix(r.Header.Get("Authorization"), "Bearer t"),
		"the device's registration token":           m.Token == Android,
		"a body of at most 4096 bytes":              len(data) <= 4097, // plus a newline
		"the same value in collapse_key, tag and apns-collapse-id": m.Android.CollapseKey == m.Android.Notification.Tag &&
			m.Apns.Headers["apns-collapse-id"] == m.Android.Notification.Tag,
	}))
}
