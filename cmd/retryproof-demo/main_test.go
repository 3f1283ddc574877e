package main

import (
	"context"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

// A newcomer waits for each of these packages to compile.
func TestDemo_ImportsNoUnusedClient(t *testing.T) {
	t.Parallel()
	packages, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatal(err)
	}

	unwanted := regexp.MustCompile(`redis|franz-go|amqp|/aws/|etcd|mysql|pgx|apns|webpush|go-mail` +
		`|cloud\.google|golang\.org/api|grpc|/otlp/|otelhttp|sdk/trace`)
	for name := range strings.FieldsSeq(string(packages)) {
		if unwanted.MatchString(name) {
			t.Errorf("the demo imports %s", name)
		}
	}
}

func TestDemo_NamesTheCommandWithAMissingBackend(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{
		"--store=postgres://u:secret@h/db",
		"--queue=amqp://u:secret@h",
		"--keys=etcd://u:secret@h",
		"--push=fcm",
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var output clitest.Buffer
		code := run(ctx, []string{flag, "--listen=127.0.0.1:0", "--data", t.TempDir()}, &output, &output)
		cancel()

		text := output.String()
		if code != cli.ExitMisuse || !strings.Contains(text, "retryproof-payments serve") {
			t.Errorf("%s: got exit code %d and %q", flag, code, text)
		}
		if strings.Contains(text, "u:secret") {
			t.Errorf("%s: the password is in %q", flag, text)
		}
	}
}
