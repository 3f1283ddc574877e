package retryproof_test

import (
	"context"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var oldSecret, newSecret = strings.Repeat("o", 32), strings.Repeat("n", 32)

// withSecrets returns a replica that has the given fingerprint secrets.
func (a *app) withSecrets(secrets ...string) *app {
	first := a.Config()
	return a.replica(func(c *retryproof.Config) {
		c.FingerprintSecrets, c.KeyStore, c.Topology.StrongClaims = secrets, first.KeyStore, first.Topology.StrongClaims
	})
}

func TestFingerprintSecrets_RotateWithoutRejectingRetries(t *testing.T) {
	t.Parallel()
	// Replicas run neighbouring stages at the same time.
	stages := [][]string{nil, {"", oldSecret}, {oldSecret}, {oldSecret, newSecret}, {newSecret, oldSecret}}

	for first := range stages {
		for _, second := range stages[max(first-1, 0):] {
			a := newApp(t)
			u := newTopUp(a.withSecrets(stages[first]...))
			a.must(u.do())

			retry := newTopUp(a.withSecrets(second...))
			a.must(retry.do())
			equal(a, "calls of the retry", len(retry.keys), 0)
			retry.wantError(errOf(retry.op.Do(t.Context(), scope, 11)), retrytype.NotDone, retrytype.CodeKeyReused)
		}
	}
}

func TestFingerprintSecrets_MissingSecretIsUnavailable(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		a.must(newTopUp(a.withSecrets(oldSecret)).do())

		for range 2 { // with the claim, and after it has expired
			for _, secrets := range [][]string{nil, {newSecret}} {
				retry := newTopUp(a.withSecrets(secrets...))
				retry.wantError(retry.do(), retrytype.Unknown, retrytype.CodeUnavailable)
				equal(a, "calls of the retry", len(retry.keys), 0)
			}

			restored := newTopUp(a.withSecrets(newSecret, oldSecret))
			a.must(restored.do())
			equal(a, "calls after the restore", len(restored.keys), 0)
			a.clock.Advance(2 * month)
		}
	})
}

func TestFingerprintSecrets_ApplyToOnce(t *testing.T) {
	t.Parallel()
	a, runs := newApp(t), 0
	once := func(in int, secrets ...string) error {
		return errOf(retryproof.Once(t.Context(), a.withSecrets(secrets...).Client, scope, in,
			func(context.Context, store.DB) (int, error) { runs++; return 0, nil }))
	}

	a.must(once(1, oldSecret))
	a.must(once(1, newSecret, oldSecret))
	a.wantError(once(2, newSecret, oldSecret), retrytype.NotDone, retrytype.CodeKeyReused)
	a.wantError(once(1, newSecret), retrytype.Unknown, retrytype.CodeUnavailable)
	equal(a, "runs", runs, 1)

	_, err := retryproof.New(a.db, retryproof.Config{Service: "shop", FingerprintSecrets: []string{"hunter2"}})
	a.wantError(err, retrytype.NotDone, retrytype.CodeInvalid)
}
