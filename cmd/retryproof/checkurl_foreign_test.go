package main

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// The findings for third-party idempotency libraries must match the table in the guide.
func TestCheckURL_ThirdPartyLibraries(t *testing.T) {
	t.Parallel()
	testservice.Interop(t)

	guide, err := os.ReadFile("../../docs/tools/check-url.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		name, tool string
		args       []string
	}{
		{"fiber", "go", []string{"--key-header", "X-Idempotency-Key"}},
		{"express", "npm", nil},
		{"nest", "npm", nil},
		{"fastapi", "python3", nil},
		{"django", "python3", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			testservice.Tool(t, c.tool)
			row := regexp.MustCompile(`(?m)^.*/foreign/` + c.name + `\).*$`).FindString(string(guide))
			down := filepath.Join(t.TempDir(), "down")
			url := foreign(t, c.name, down)
			found := results(t, append(c.args, url, "-H", "Authorization: Bearer ann", "--other-caller", "Authorization: Bearer bob",
				"-d", `{"item":"{unique}","quantity":1}`, "--count", "/orders", "--select", "$.orders[*]",
				"--outage", "touch "+down, "--repair", "rm "+down)...)

			for _, code := range experiments(t) {
				// On a busy machine, the handler of a disconnected request can outlast the wait for it. A library
				// that runs concurrent duplicates then runs the retry too, which is a true finding.
				if code == "lost-response" && strings.Contains(row, "`concurrent`") {
					continue
				}
				if got, want := found[code] != "", strings.Contains(row, "`"+code+"`"); got != want {
					t.Errorf("%s: found %v, documented %v", code, got, want)
				}
			}
		})
	}
}

// foreign starts a server from testdata/foreign. It returns 5xx while the file down exists.
func foreign(t *testing.T, name, down string) string {
	t.Helper()
	address := clitest.FreeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	output := &clitest.Buffer{}
	server := exec.CommandContext(t.Context(), "../../scripts/foreign.sh", name, port, down)
	server.Stdout, server.Stderr, server.WaitDelay = output, output, time.Second
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}

	ended := make(chan error, 1)
	go func() { ended <- server.Wait() }()
	t.Cleanup(func() {
		_ = server.Process.Kill()
		<-ended
	})

	for {
		if c, err := net.Dial("tcp", address); err == nil {
			_ = c.Close()
			return "http://" + address + "/orders"
		}
		select {
		case err := <-ended:
			ended <- err
			testservice.Missing(t, name, output.String())
		case <-time.After(50 * time.Millisecond):
		}
	}
}
