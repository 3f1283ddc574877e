package main

import (
	"crypto/rand"
	"database/sql"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/testservice"
)

// freshMySQL creates a database, returns its URL and drops it when the test ends.
func freshMySQL(t *testing.T) string {
	t.Helper()
	server, err := url.Parse(testservice.MySQL(t))
	if err != nil {
		t.Fatal(err)
	}
	admin, err := sql.Open("mysql", server.User.String()+"@tcp("+server.Host+")/")
	if err != nil {
		t.Fatal(err)
	}

	name := "test_" + strings.ToLower(rand.Text())
	t.Cleanup(func() {
		_, _ = admin.Exec("DROP DATABASE " + name)
		_ = admin.Close()
	})
	if _, err := admin.Exec("CREATE DATABASE " + name); err != nil {
		t.Fatal(err)
	}
	return server.JoinPath(name).String()
}

func TestServe_CreditsPaymentOnceOnMySQL(t *testing.T) {
	t.Parallel()
	data, database := t.TempDir(), freshMySQL(t)
	for range 2 {
		s := startServe(t, data, "--store", database)
		if got := s.pay("k1", 3000); got.status != http.StatusCreated {
			t.Errorf("got %d %s, want 201", got.status, got.body)
		}
		s.eventually("/merchants/m1/balance", `15000`)
		s.stop()
	}

	if code, out, stderr := runHere(t, "audit", "--store", database); code != exitOK {
		t.Errorf("audit: got %d, %q, %q", code, out, stderr)
	}
}

func TestProxy_KilledInstancesCreateEachOrderOnceOnMySQL(t *testing.T) {
	t.Parallel()
	killProxies(t, freshMySQL(t))
}
