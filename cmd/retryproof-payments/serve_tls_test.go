package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

func TestServe_TLSAndAccessLog(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: clitest.WriteCertificate(t, dir)}}

	stdout, in := io.Pipe()
	stderr, ended := &clitest.Buffer{}, make(chan int, 1)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		ended <- run(ctx, []string{
			"serve", "--listen", "127.0.0.1:0", "--data", filepath.Join(dir, "data"), "--access-log",
			"--store", "memory", "--queue", "memory",
			"--tls-cert", filepath.Join(dir, "cert.pem"), "--tls-key", filepath.Join(dir, "key.pem"),
		}, in, stderr)
		_ = in.Close()
	}()

	line, _ := bufio.NewReader(stdout).ReadString('\n')
	resp, err := (&http.Client{Transport: transport}).Get(regexp.MustCompile(`https://\S+`).FindString(line) + "/healthz")
	if err != nil {
		t.Fatalf("%v; the output is %s%s", err, line, stderr)
	}
	_ = resp.Body.Close()

	stop()
	if code := <-ended; code != cli.ExitOK || !strings.Contains(stderr.String(), "path=/healthz status=200") {
		t.Errorf("got exit code %d and the log:\n%s", code, stderr)
	}
}
