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

// Android is the registration token of the one phone that ReadFCM knows.
const Android = "bk3RNwTe3H0:CI2k_HHwgIpoDKCIZvvDMExUdFQ3P1"

// Google gives access tokens to service accounts of the project "shop".
type Google struct {
	*httptest.Server
	// Issued counts the tokens; while Refuses is set there are none.
	Issued  atomic.Int64
	Rejects atomic.Bool
}

// NewGoogle starts a server of access tokens.
func NewGoogle(t testing.TB) *Google {
	s := &Google{}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if s.Rejects.Load() {
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, `{"error":"invalid_grant"}`)
			return
		}
		_, _ = fmt.Fprintf(w, `{"access_token":"t%d","token_type":"Bearer","expires_in":3600}`, s.Issued.Add(1))
	}))
	t.Cleanup(s.Close)
	return s
}

// Account makes the JSON of a service account.
func (s *Google) Account(t testing.TB) []byte {
	t.Helper()
	k, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	account, err := json.Marshal(map[string]string{
		"type": "service_account", "project_id": "shop", "client_email": "push@shop.iam.gserviceaccount.com", "token_uri": s.URL, "private_key": string(pemOf(t, k)),
	})
	if err != nil {
		t.Fatal(err)
	}
	return account
}

// ReadFCM reads a request and refuses what Google does.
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
	return Message{Tag: m.Android.Notification.Tag, Title: m.Notification.Title, Body: m.Notification.Body}, errors.Join(err, checkRules(map[string]bool{
		"the project's path": r.Method == "POST" && r.URL.Path == "/v1/projects/shop/messages:send", "an access token": strings.HasPrefix(r.Header.Get("Authorization"), "Bearer t"),
		"the device's token": m.Token == Android, "at most 4096 bytes": len(data) <= 4097, // and the end of the line
		"one replace id": m.Android.CollapseKey == m.Android.Notification.Tag && m.Apns.Headers["apns-collapse-id"] == m.Android.Notification.Tag,
	}))
}
