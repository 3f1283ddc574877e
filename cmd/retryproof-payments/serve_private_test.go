package main

import (
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

// A forgotten flag must not make real buyers see successful payments that charged nothing.
func TestServe_EmulatorWithRealBuyersIsOptIn(t *testing.T) {
	tokens := filepath.Join(t.TempDir(), "tokens.json")
	clitest.WriteFile(t, tokens, `{"0123456789abcdef":"ann"}`)
	for _, c := range []struct {
		key   string
		flags []string
		want  []string
	}{
		{"", []string{"--tokens", tokens}, []string{"--psp emulator", "--push emulator", "no card is charged"}},
		{"sk_test_1", []string{"--tokens", tokens}, []string{"--psp emulator", "--push emulator"}},
		{"", []string{"--tokens", tokens, "--psp", "emulator"}, []string{"--push emulator"}},
		{"", []string{"--tokens", tokens, "--push", "emulator"}, []string{"--psp emulator"}},
		{"", []string{"--merchants", tokens}, []string{"--psp emulator"}},
		{"sk_live_1", nil, []string{"STRIPE_API_KEY is a live key"}},
		{"rk_live_1", []string{"--psp", "https://api.stripe.com"}, []string{"STRIPE_API_KEY is a live key"}},
		{
			"sk_live_1", []string{"--tokens", tokens, "--psp", "emulator", "--push", "emulator"},
			[]string{"STRIPE_API_KEY"},
		},
	} {
		t.Setenv("STRIPE_API_KEY", c.key)
		t.Setenv("STRIPE_WEBHOOK_SECRET", "whsec_1")
		code, stdout, stderr := runHere(t, append([]string{
			"serve", "--listen", "127.0.0.1:0", "--data", t.TempDir(), "--store", "memory",
			"--queue", "memory",
		}, c.flags...)...)
		if code != cli.ExitMisuse || stdout != "" {
			t.Errorf("%s %v: got %d, %q, want 2", c.key, c.flags, code, stdout)
		}

		for _, want := range c.want {
			if !strings.Contains(stderr, want) {
				t.Errorf("%s %v: got %q, want %q in it", c.key, c.flags, stderr, want)
			}
		}
	}

	t.Setenv("STRIPE_API_KEY", "")
	t.Setenv("STRIPE_WEBHOOK_SECRET", "")
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory", "--tokens",
		tokens, "--psp", "emulator", "--push", "emulator")
	if !strings.Contains(s.stderr.String(), "no card is charged") {
		t.Errorf("got %q, want a warning", s.stderr)
	}

	s.stop()
}

func TestServe_DataFilesArePrivate(t *testing.T) {
	t.Parallel()
	data := filepath.Join(t.TempDir(), "data")
	s := startServe(t, data)
	if got := s.pay("key-1", 3000); got.status != http.StatusCreated {
		t.Errorf("got %+v, want 201", got)
	}

	files := 0
	err := filepath.WalkDir(data, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // the file was deleted during the walk
		}
		if info, err := d.Info(); err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s: got %v, want it closed to others", path, info.Mode())
		}
		files++
		return nil
	})
	if err != nil || files < 10 {
		t.Errorf("got %d files, %v", files, err)
	}

	s.stop()
}

func TestServe_WarnsAboutReadableSecrets(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	buyers := filepath.Join(dir, "buyers.json")
	viewers := filepath.Join(dir, "viewers.json")
	operators := filepath.Join(dir, "operators.json")
	clitest.WriteFile(t, buyers, `{"0123456789abcdef":"ann"}`)
	clitest.WriteFile(t, viewers, `{"02468ace13579bdf":"vic"}`)
	clitest.WriteFile(t, operators, `{"fedcba9876543210":"bob"}`)
	if err := errors.Join(os.Mkdir(data, 0o700), os.Chmod(operators, 0o600)); err != nil {
		t.Fatal(err)
	}

	readable := []string{data, buyers, viewers}
	for _, path := range readable {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	s := startServe(t, data, "--store", "memory", "--queue", "memory", "--psp", "emulator", "--push", "emulator",
		"--tokens", buyers, "--viewers", viewers, "--operators", operators)
	logged := s.stderr.String()
	for _, path := range readable {
		if !strings.Contains(logged, "chmod go= "+path) {
			t.Errorf("got %q, want a warning about %s", logged, path)
		}
	}
	if strings.Contains(logged, operators) {
		t.Errorf("got %q, want no warning about %s", logged, operators)
	}

	s.stop()
}

// Both keep passwords off the command line.
func TestStore_URLFromEnvironmentOrFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "ledger.db")
	t.Setenv("RETRYPROOF_STORE", "sqlite:"+path)
	if code, _, stderr := runHere(t, "migrate", "up"); code != cli.ExitOK {
		t.Fatalf("from the environment: got %d, %q", code, stderr)
	}

	t.Setenv("RETRYPROOF_STORE", "")
	clitest.WriteFile(t, filepath.Join(dir, "url"), "sqlite:"+path+"\n")
	if code, out, stderr := runHere(t, "audit", "--store", "file:"+filepath.Join(dir, "url")); code != cli.ExitOK || !strings.Contains(out, "payments PENDING") {
		t.Errorf("from a file: got %d, %q, %q", code, out, stderr)
	}
	if code, _, stderr := runHere(t, "audit", "--store", "file:"+filepath.Join(dir, "nothing")); code != cli.ExitMisuse || !strings.Contains(stderr, "nothing") {
		t.Errorf("from no file: got %d, %q", code, stderr)
	}
}
