//go:build unix

package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// A reader follows one guide, in an empty directory.
type reader struct {
	t     *testing.T
	guide string
	dir   string
	env   []string
	names []string        // pairs of a placeholder in the guide and its value
	taken map[string]bool // the text of the blocks that have run
}

// shellPrelude gives each server its own address and directory, as if it had a machine to itself.
const shellPrelude = `retryproof-payments() {
	if [ "$1" != serve ]; then
		"$SELF" "$@"
		return
	fi
	read -r address ADDRESSES <<<"$ADDRESSES"
	"$SELF" "$@" --listen "$address" --data "data-$address" &
}
`

// replace substitutes a host or a secret in all later blocks.
func (r *reader) replace(placeholder, value string) { r.names = append(r.names, placeholder, value) }

// take returns the block that contains part, and records that it has run.
func (r *reader) take(part string) string {
	r.t.Helper()
	text := testservice.FindBlock(r.t, r.guide, part).Text
	r.taken[text] = true
	return strings.NewReplacer(r.names...).Replace(text)
}

// shell runs the block that contains part. Its servers listen on addresses, and run until stop is
// called or the test ends.
func (r *reader) shell(part string, addresses ...string) (stop func()) {
	r.t.Helper()
	script := r.take(part)
	self, err := os.Executable()
	r.check(err)
	log, err := os.CreateTemp(r.dir, "log")
	r.check(err)

	bash := exec.Command(testservice.Tool(r.t, "bash"), "-euo", "pipefail", "-c", shellPrelude+script)
	bash.Env = append(os.Environ(), asCommand+"=1", "SELF="+self, "ADDRESSES="+strings.Join(addresses, " "))
	bash.Env = append(bash.Env, r.env...)
	bash.Dir, bash.Stdout, bash.Stderr = r.dir, log, log
	bash.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	r.check(bash.Start())
	r.check(log.Close())

	stop = sync.OnceFunc(func() {
		if len(addresses) > 0 {
			_ = syscall.Kill(-bash.Process.Pid, syscall.SIGKILL)
		}
	})
	r.t.Cleanup(func() {
		stop()
		if output, _ := os.ReadFile(log.Name()); r.t.Failed() {
			r.t.Logf("%s\n%s", script, output)
		}
	})

	r.check(bash.Wait())
	return stop
}

// output runs a program in the reader's directory, and returns what it prints.
func (r *reader) output(program string, args ...string) string {
	r.t.Helper()
	command := exec.CommandContext(r.t.Context(), testservice.Tool(r.t, program), args...)
	command.Dir = r.dir
	output, err := command.CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s: %v: %s", program, err, output)
	}
	return strings.TrimSpace(string(output))
}

func (r *reader) psql(database, statements string) string {
	r.t.Helper()
	return r.output("psql", database, "-XAtqc", statements)
}

// awaitRows repeats a query until it returns rows, or until it returns none.
func (r *reader) awaitRows(database, query string, want bool) {
	r.t.Helper()
	r.eventually(query, func() (string, bool) {
		rows := r.psql(database, query)
		return rows, (rows != "") == want
	})
}

func (r *reader) eventually(what string, check func() (got string, ok bool)) {
	r.t.Helper()
	(&shopWorld{t: r.t}).eventually(what, check)
}

func (r *reader) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// startProviders writes the token files that the guides name, and returns the URL of a card processor.
func (r *reader) startProviders() string {
	core, err := pspemulator.New(r.t.Context(), pspemulator.Config{Clock: clock.System()})
	r.check(err)
	processor := httptest.NewServer(pspemulator.NewHandler(core, pspemulator.HandlerConfig{}))
	r.t.Cleanup(processor.Close)
	shop := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	r.t.Cleanup(shop.Close)

	for name, text := range map[string]string{
		"merchants.json": fmt.Sprintf(`{%q: "m1"}`, shopToken),
		"operators.json": `{"token-of-the-night-shift": "olga"}`,
		"webhooks.json":  fmt.Sprintf(`{"m1": {"url": %q, "secrets": [%q]}}`, shop.URL, shopSecret),
	} {
		clitest.WriteFile(r.t, filepath.Join(r.dir, name), text)
	}
	return processor.URL
}

// pay retries a payment until it has succeeded.
func (r *reader) pay(address, order string) {
	r.t.Helper()
	body := fmt.Sprintf(`{"order_id":%q,"buyer":"ann","amount":3000,"currency":"USD","payment_method":"pm_1"}`, order)
	r.eventually("a server at "+address, func() (string, bool) {
		status, text := callJSON(r.t, http.MethodGet, "http://"+address+"/readyz", "", "")
		return text, status == http.StatusOK
	})

	server := &served{t: r.t, url: "http://" + address}
	r.eventually("payment "+order, func() (string, bool) {
		got := server.do(http.MethodPost, "/payments", shopToken, order, body)
		if got.status == http.StatusBadRequest {
			r.t.Fatal(got.body)
		}
		return got.body, got.status == http.StatusCreated
	})
}
