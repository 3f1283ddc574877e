package serve

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"unicode"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/idempotency"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
)

// role is the access level that a token grants.
type role int

const (
	buyer role = iota
	merchant
	operator
)

// identity is the identity that a token authenticates.
type identity struct {
	role role
	name string
}

// tokenList maps token hashes to identities. Hashing keeps tokens out of memory dumps and logs, and
// prevents timing attacks on the lookup.
type tokenList map[[sha256.Size]byte]identity

// tokenFile is the token file for one role.
type tokenFile struct {
	flag, path string
	role       role
	// names is the noun for the file's values in error messages.
	names string
}

// tokens holds the currently valid tokens, reloaded when their files change.
type tokens struct {
	demo  bool
	files []tokenFile
	now   atomic.Pointer[tokenList]
	// read is the file state at the last successful load; failed identifies the last logged
	// failure.
	read, failed string
}

// demoTokens returns the demo's public tokens: two buyers, two merchants and one operator.
func demoTokens() *tokens {
	t, list := &tokens{demo: true}, tokenList{}
	for token, who := range map[string]identity{
		"demo-u1":       {buyer, "u1"},
		"demo-u2":       {buyer, "u2"},
		"demo-m1":       {merchant, "m1"},
		"demo-m2":       {merchant, "m2"},
		"demo-operator": {operator, "demo"},
	} {
		list[sha256.Sum256([]byte(token))] = who
	}

	t.now.Store(&list)
	return t
}

// openTokens loads the token files. A role without a file has no tokens. With no files at all it
// returns the demo tokens.
func openTokens(buyers, merchants, operators string) (*tokens, error) {
	if buyers == "" {
		if merchants != "" || operators != "" {
			return nil, cli.Misusef("--merchants and --operators require --tokens; without it the public demo tokens are active")
		}
		return demoTokens(), nil
	}

	t := &tokens{}
	for _, f := range []tokenFile{
		{"tokens", buyers, buyer, "caller"},
		{"merchants", merchants, merchant, "merchant"},
		{"operators", operators, operator, "name"},
	} {
		if f.path != "" {
			t.files = append(t.files, f)
		}
	}

	t.read = t.state()
	return t, t.load()
}

// state returns a string that changes when any file's size or modification time does.
func (t *tokens) state() string {
	var out strings.Builder
	for _, f := range t.files {
		if info, err := os.Stat(f.path); err == nil {
			fmt.Fprintln(&out, f.path, info.Size(), info.ModTime().UnixNano())
		}
	}
	return out.String()
}

// load replaces the current tokens with the contents of the files. It fails closed: a file that
// is missing or invalid grants nothing, and neither does a token listed in two files. The other
// files still take effect.
func (t *tokens) load() error {
	var errs []error
	all, seen := tokenList{}, tokenList{}
	for _, f := range t.files {
		list, err := f.read()
		errs = append(errs, err)

		for digest, who := range list {
			if other, twice := seen[digest]; twice {
				delete(all, digest)
				errs = append(errs,
					cli.Misusef("--%s %s: the token of %q is also assigned to %q in another file: a token may have only one role",
						f.flag, f.path, who.name, other.name))
				continue
			}
			all[digest], seen[digest] = who, who
		}
	}

	t.now.Store(&all)
	return cmp.Or(errs...)
}

func (f tokenFile) read() (tokenList, error) {
	text, err := os.ReadFile(f.path)
	if err != nil {
		return nil, cli.Misusef("--%s: %w", f.flag, err)
	}
	list, err := parseTokens(text, f.role, f.names)
	if err != nil {
		return nil, cli.Misusef("--%s %s: %w", f.flag, f.path, err)
	}
	return list, nil
}

// reloader returns a step that reloads changed files. A failed load is retried on every step,
// because fixing a file's owner or mode changes neither its size nor its modification time.
func (t *tokens) reloader(log *slog.Logger) func(context.Context) (int, error) {
	return func(context.Context) (int, error) {
		now := t.state()
		if now == t.read && t.failed == "" {
			return 0, nil
		}
		if err := t.load(); err != nil {
			if t.failed != err.Error()+now {
				log.Error("token file cannot be read; its tokens are rejected until it is fixed", "error", err)
			}
			t.failed = err.Error() + now
			return 0, nil
		}

		t.read, t.failed = now, ""
		log.Info("reloaded token files", "tokens", len(*t.now.Load()))
		return 0, nil
	}
}

// Length limits in bytes. Buyer names are also push addresses, so they share that limit.
const (
	minToken = 16
	maxName  = pushemulator.MaxToBytes
)

// parseTokens parses {"token": "name", …}. It rejects duplicate tokens, tokens that are invalid in
// an Authorization header, and names that cannot be stored. Errors never include a token.
func parseTokens(text []byte, role role, name string) (tokenList, error) {
	if len(bytes.TrimSpace(text)) == 0 {
		return tokenList{}, nil // emptying a file revokes all of its tokens
	}

	members, err := idempotency.ObjectMembers(text)
	if err != nil {
		return nil, fmt.Errorf(`not a JSON object of "token": "%s" pairs with unique tokens`, name)
	}

	list := tokenList{}
	for i, m := range members {
		caller, ok := m.Text()
		switch {
		case !ok:
			return nil, fmt.Errorf(`not a JSON object of "token": "%s" pairs: value %d is not a string`,
				name, i+1)
		case len(m.Name) < minToken:
			return nil, fmt.Errorf("token %d is shorter than %d bytes", i+1, minToken)
		case strings.ContainsFunc(m.Name, func(r rune) bool { return r <= ' ' || r >= 0x7f }):
			return nil, fmt.Errorf("token %d must contain only visible ASCII characters, without spaces", i+1)
		case caller == "" || len(caller) > maxName || strings.ContainsFunc(caller, unicode.IsControl):
			return nil, fmt.Errorf("token %d requires a %s of 1 to %d bytes without control characters",
				i+1, name, maxName)
		}

		list[sha256.Sum256([]byte(m.Name))] = identity{role, caller}
	}

	return list, nil
}

// as returns an authenticator that accepts only tokens with role r.
func (t *tokens) as(r role) func(token string) (string, bool) {
	return func(token string) (string, bool) {
		who, known := (*t.now.Load())[sha256.Sum256([]byte(token))]
		return who.name, known && who.role == r
	}
}

// bearer authenticates the request's bearer token.
func (t *tokens) bearer(r *http.Request) (identity, bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	who, known := (*t.now.Load())[sha256.Sum256([]byte(strings.TrimSpace(token)))]
	return who, known && strings.EqualFold(scheme, "Bearer")
}

// checkListen validates a listen address. The demo's tokens are public, so it is limited to
// loopback.
func (t *tokens) checkListen(flag, address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return cli.Misusef("--%s %q is not host:port", flag, address)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return cli.Misusef("--%s %q: the port must be between 0 and 65535", flag, address)
	}
	if t.demo && !cli.Loopback(host) {
		return cli.Misusef("--%s %s is not loopback, and the demo's tokens are public: set --tokens FILE, or listen on 127.0.0.1",
			flag, address)
	}

	return nil
}
