package valkey_test

import (
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/storetest"
	"github.com/retryproof/retryproof/store/valkey"
)

func open(t *testing.T, c valkey.Config) *valkey.DB {
	t.Helper()
	db, err := valkey.Open(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func TestDB_Conformance(t *testing.T) {
	t.Parallel()
	url := testservice.Valkey(t)
	storetest.Run(t, storetest.Traits{RowsOnly: true}, func(t *testing.T) storetest.Database {
		c := valkey.Config{URL: url, Prefix: "test:" + entropy.Token(entropy.System()) + ":", Timeout: 10 * time.Second}
		return storetest.Database{
			DB:     open(t, c),
			Second: func(t *testing.T) storetest.Database { return storetest.Database{DB: open(t, c)} },
		}
	})
}

func TestOpen_InvalidURLOmitsPassword(t *testing.T) {
	t.Parallel()
	for _, url := range []string{"http://h", "valkey://u:secret%@h", "valkey://u:secret@h/x", "127.0.0.1:6379"} {
		if _, err := valkey.Open(valkey.Config{URL: url}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want an error without the password", url, err)
		}
	}
	for _, url := range []string{"", "valkey://h", "valkeys://u:p@h:1/2", "redis://h", "rediss://h", "unix:///run/valkey.sock"} {
		if db, err := valkey.Open(valkey.Config{URL: url}); err != nil || db.Close() != nil {
			t.Errorf("%q: got %v, want none", url, err)
		}
	}
}
