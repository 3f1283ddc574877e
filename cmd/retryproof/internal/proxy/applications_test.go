//go:build unix

package proxy

import (
	"fmt"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// startApp runs a shell command in testdata/apps, and returns the URL at which it listens.
func startApp(t *testing.T, command string) (*drill, string) {
	t.Helper()
	dir, _ := filepath.Abs("testdata/apps")
	d := newDrill(t, dir)

	address := "127.0.0.1:" + d.env["PORT"]
	d.process("exec " + command).start(address)
	return d, "http://" + address
}

// Rails encrypts its session cookie anew for each response, and masks its CSRF token anew for each form.
func TestRails_RetryNeverOrdersTwice(t *testing.T) {
	t.Parallel()
	testservice.Interop(t)
	testservice.Tool(t, "puma")
	d, app := startApp(t, "puma --quiet --environment production --bind tcp://127.0.0.1:$PORT rails_shop.ru")

	for caller, retried := range map[string]int{"forward_auth: {url: /me, select: $.id}": 302, "cookie: _shop_session": 422} {
		p := start(t, app+", ignore_fields: [authenticity_token]", plainRoute+"caller: {"+caller+"}")
		p.client.Jar, _ = cookiejar.New(nil)

		token := func() string { return p.do("GET", p.url+"/orders/new?user=ann", "").body }
		submit := func(token string) reply {
			form := url.Values{"item": {caller}, "authenticity_token": {token}}
			return p.do("POST", p.url+"/orders", form.Encode(),
				"Idempotency-Key", long("k"), "Content-Type", "application/x-www-form-urlencoded")
		}

		token()
		p.want(submit("stale"), 422)
		first := submit(token())
		p.want(first, 302)

		again := submit(token())
		if p.want(again, retried); retried == 302 && again.header.Get("Location") != first.header.Get("Location") {
			t.Errorf("got %v, want a replay of %v", again.header, first.header)
		}
		if ids := d.orders()[caller]; len(ids) != 1 {
			t.Errorf("%s: got the orders %q, want one", caller, ids)
		}
	}
}

const pocketBaseVersion = "v0.36.8"

// PocketBase returns 400 if a hook fails after the commit.
func TestPocketBase_FailingHookCreatesOneRecord(t *testing.T) {
	t.Parallel()
	testservice.Interop(t)

	bin, _ := filepath.Abs("../../../../bin/pocketbase-" + pocketBaseVersion)
	if _, err := os.Stat(bin + "/base"); err != nil {
		// This version crashes at start-up if it is built with Go 1.27, so the script selects Go 1.26.
		install := exec.CommandContext(t.Context(), "../../../../scripts/tool.sh", "go", "install",
			"-ldflags=-s -w", "github.com/pocketbase/pocketbase/examples/base@"+pocketBaseVersion)
		install.Env = append(os.Environ(), "GOWORK=off", "GOBIN="+bin)
		if output, err := install.CombinedOutput(); err != nil {
			testservice.Missing(t, "PocketBase", string(output))
		}
	}
	_, app := startApp(t, fmt.Sprintf(`%q serve --http 127.0.0.1:$PORT --dir "$STATE/data" --hooksDir . --hooksWatch=false --automigrate=false`, bin+"/base"))

	const records = "/api/collections/orders/records"
	p := start(t, app, "routes:\n- match: POST "+records+"\n  anonymous: true\n"+
		"  outcomes: [{status: 200, outcome: succeeded}]\n"+
		"  lookup: {path: '"+records+"?filter=key%3D%27{key}%27', select: '$.items[0]'}")
	create := func(base string) reply {
		return p.do("POST", base+records, "{}", "Idempotency-Key", long("k"), "Content-Type", "application/json")
	}

	p.want(create(app), 400)
	for range 3 {
		p.want(create(p.url), 200)
	}
	if got := p.do("GET", app+records, ""); !strings.Contains(got.body, `"totalItems":2`) {
		t.Errorf("got %v, want one record besides the one that bypassed the proxy", got)
	}
}
