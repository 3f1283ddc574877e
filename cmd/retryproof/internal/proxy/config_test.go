package proxy

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

const validConfig = `upstream:
  name: shop
  url: http://127.0.0.1:3000
caller:
  cookie: sid
routes:
  - match: POST /carts/{id}/pay
    lookup:
      path: /carts/{id}/orders?key={key}
      select: $.orders[0]
      status: 201
    anonymous: true
`

func TestParseConfig_ReportsOneLineWithItsPosition(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ old, new, want string }{
		{validConfig, "", "p.yaml: the file is empty"},
		{"  url:", "\turl:", "p.yaml: invalid yaml: line"},
		{"  name: shop\n", "", "p.yaml:1:1: upstream.name: "},
		{"name:", "title:", "p.yaml:2:3: upstream.title: unknown setting; expected one of name, others, url"},
		{"shop", "shop\n  name: two", "p.yaml:3:3: upstream.name: is set twice"},
		{"shop", "${NO_SUCH_VARIABLE}", "p.yaml:2:3: upstream.name: the environment variable NO_SUCH_VARIABLE"},
		{"shop", "shop\n  deadline: 30", `p.yaml:3:3: upstream.deadline: expected a duration`},
		{"http://", "http://u:hunter2@", "p.yaml:3:3: upstream.url: "},
		{":3000", ":3000/api", "p.yaml:3:3: upstream.url: must have no path"},
		{validConfig, "upstream: {name: a, url: 'http://a'}\n" + plainRoute, "p.yaml:2:10: routes[0]: no caller is configured"},
		{"    anonymous: true\n", "", "p.yaml:8:5: routes[0].lookup: requires caller.forward_auth"},
		{"      status: 201\n", "", "p.yaml:8:5: routes[0].lookup: cannot be verified"},
		{"cookie: sid", "jwt: {secret: hunter2}", "p.yaml:5:9: caller.jwt.secret: must have at least 32"},
		{"cookie: sid", "cookie:", "p.yaml:5:3: caller.cookie: has no value"},
		{"sid", "sid\n  api_key: X-Key", "p.yaml:4:1: caller: set only one"},
		{"cookie: sid", "header: X-User", "p.yaml:5:3: caller.header: requires trusted_proxies"},
		{"cookie: sid", "header: Authorization", "p.yaml:5:3: caller.header: Authorization holds a credential"},
		{"cookie: sid", "jwt: {jwks_url: 'https://idp/keys'}", "p.yaml:5:3: caller.jwt: jwks_url requires issuer"},
		{"cookie: sid", "jwt: {secret: s, claims: [sub, jti]}", `p.yaml:5:20: caller.jwt.claims: "jti" describes the token`},
		{"cookie: sid", "jwt: {secret: s, claims: [iss]}", `p.yaml:5:20: caller.jwt.claims: "iss" describes the token`},
		{"cookie: sid", "jwt: {secret: s, issuer: '*'}", `p.yaml:5:20: caller.jwt.issuer: "*" requires claims`},
		{"cookie: sid", "header: X-Session-Id", "p.yaml:5:3: caller.header: X-Session-Id holds a credential"},
		{"cookie: sid", "header: X-Forwarded-Authorization", "caller.header: X-Forwarded-Authorization holds a credential"},
		{"cookie: sid", "forward_auth: {url: /me, header: Set-Cookie}", "caller.forward_auth.header: Set-Cookie holds a credential"},
		{"cookie: sid", "header: X-User\ntrusted_proxies: [0.0.0.0/0]", "p.yaml:5:3: caller.header: requires trusted_proxies"},
		{"cookie: sid", "api_key: cookie", "p.yaml:5:3: caller.api_key: other cookies change"},
		{"cookie: sid", "forward_auth: {url: /me}", "p.yaml:5:3: caller.forward_auth: set either header or select"},
		{"POST", "GET", "p.yaml:7:5: routes[0].match: GET is a safe method"},
		{"POST", "PSOT", "p.yaml:7:5: routes[0].match: expected POST"},
		{"POST ", "", "p.yaml:7:5: routes[0].match: expected a method and a path"},
		{"{id}/pay", ":id/pay", `p.yaml:7:5: routes[0].match: ":id" is not a literal segment`},
		{"{id}/pay", "<int:id>/pay", "p.yaml:7:5: routes[0].match: "},
		{"{id}/pay", "{id...}/pay", "p.yaml:7:5: routes[0].match: {id...} must be the last"},
		{"{id}/pay", "{cart}/pay", "p.yaml:9:7: routes[0].lookup.path: the placeholder {id} is neither {key} nor a wildcard"},
		{"?key={key}", "", "p.yaml:9:7: routes[0].lookup.path: must contain {key}"},
		{"path: ", "path: GET ", "p.yaml:9:7: routes[0].lookup.path: expected a path"},
		{"$.orders[0]", "orders[", "p.yaml:10:7: routes[0].lookup.select: "},
		{"true\n", "true\n    rerun: true", "p.yaml:13:5: routes[0].rerun: cannot be combined"},
		{"true\n", "true\n    outcomes: [{status: 200}]", "p.yaml:13:16: routes[0].outcomes[0].outcome: expected"},
		{"true\n", "true\n  - match: POST /Carts/1/pay/", "p.yaml:13:5: routes[1].match: POST /Carts/1/pay/ is never used"},
		{"true\n", "true\ntrusted_proxies: [nginx]", "p.yaml:13:19: trusted_proxies[0]: "},
		{"true\n", "true\nretention: 5s", "p.yaml:13:1: retention: must be at least"},
		{"true\n", "true\ntls: {cert_file: a}", "p.yaml:13:1: tls: requires both"},
		{"true\n", "true\n---\nlisten: x", "p.yaml: the file must have one document"},
	} {
		_, err := ParseConfig("p.yaml", []byte(strings.Replace(validConfig, c.old, c.new, 1)))
		if !errors.As(err, new(cli.MisuseError)) || !strings.Contains(err.Error(), c.want) || matches(`\n|hunter2`, err.Error()) {
			t.Errorf("%q: got %v, want %s", c.new, err, c.want)
		}
	}
}

// Every complete file in the documentation is valid, and the reference names every setting.
func TestParseConfig_AgreesWithDocumentation(t *testing.T) {
	t.Parallel()
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	reference := read("../../../../docs/tools/proxy-config.md")
	examples := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(read("../../../../docs/tools/proxy.md")+reference, -1)
	if len(examples) == 0 {
		t.Error("found no examples")
	}
	for _, example := range examples {
		text := variable.ReplaceAllString(example[1], "value")
		for name, rest := range map[string]string{
			"upstream:": "upstream: {name: a, url: 'http://a'}\n",
			"caller:":   byForwardAuth,
			"routes:":   plainRoute,
		} {
			if !matches("(?m)^"+name, text) {
				text += rest
			}
		}
		if _, err := ParseConfig("example", []byte(text)); err != nil {
			t.Errorf("%v in:\n%s", err, text)
		}
	}

	for _, tag := range regexp.MustCompile(`yaml:"(\w+)"`).FindAllStringSubmatch(read("config.go"), -1) {
		if !matches("[`.]"+tag[1]+"[`.]", reference) {
			t.Errorf("the reference does not describe %s", tag[1])
		}
	}
	for name := range metricHelp {
		if !strings.Contains(reference, name) {
			t.Errorf("the reference does not describe %s", name)
		}
	}
}

func FuzzParseConfig(f *testing.F) {
	f.Add(validConfig, "/carts/1/pay")
	f.Add("routes: &a [*a]", "//%zz/..")
	f.Fuzz(func(t *testing.T, text, path string) {
		config, err := ParseConfig("p.yaml", []byte(text))
		if err != nil {
			if !strings.HasPrefix(err.Error(), "p.yaml") {
				t.Errorf("the error has no position: %v", err)
			}
			return
		}

		if m, ok := findRoute(config.routes, "POST", path); ok && m.lookup != nil {
			if target := m.lookup.target("k", m.values); !strings.HasPrefix(target, "/") {
				t.Errorf("got the lookup %q", target)
			}
		}
	})
}
