package proxy

import (
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

// adminWithTokens returns the admin settings with one token file.
func adminWithTokens(t *testing.T, setting, tokens string) string {
	file := filepath.Join(t.TempDir(), "tokens.json")
	clitest.WriteFile(t, file, tokens)
	return "\nadmin: {listen: '127.0.0.1:0', " + setting + ": " + file + "}"
}

func TestCheck_RejectsATokenFileWithoutTokens(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"operators_file", "viewers_file"} {
		check := func(tokens string) error {
			command := &Command{Config: filepath.Join(t.TempDir(), "proxy.yaml"), Check: true}
			clitest.WriteFile(t, command.Config, validConfig+"store: memory"+adminWithTokens(t, setting, tokens))
			return command.Run(t.Context(), cli.Output{Stdout: io.Discard, Stderr: io.Discard})
		}

		if err := check(`{"a-long-random-token": "olga"}`); err != nil {
			t.Errorf("%s with a token: %v", setting, err)
		}
		for _, empty := range []string{"", " \n", "\uFEFF", "{}"} {
			if err := check(empty); !errors.As(err, new(cli.MisuseError)) || !strings.Contains(err.Error(), "admin."+setting) {
				t.Errorf("%s with %q: got %v, want a usage error that names the setting", setting, empty, err)
			}
		}
	}
}

// Emptying the file revokes its tokens. That must not keep the proxy from restarting.
func TestRun_StartsWithAnEmptyTokenFile(t *testing.T) {
	t.Parallel()
	p := start(t, newShop(t).URL, byAPIKey+plainRoute+adminWithTokens(t, "operators_file", ""))

	p.want(p.order("k1"), 201)
	if !strings.Contains(p.log.String(), "admin.operators_file") {
		t.Errorf("the log does not name the empty file:\n%s", p.log)
	}
}
