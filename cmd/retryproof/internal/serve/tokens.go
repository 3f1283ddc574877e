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

// role is what a token's bearer may be here.
type role int

const (
	buyer role = iota
	merchant
	operator
)

// holder is whose a token is.
type holder struct {
	role role
	name string
}

// tokenList is who holds which token. It has digests, so that a dump of memory or a log line shows no
// token, and so that the time of a search tells nothing about one.
type tokenList map[[sha256.Size]byte]holder

// tokenFile is a file of tokens that a flag names.
type tokenFile struct {
	flag, path string
	role       role
	// names says what a token stands for.
	names string
}

// tokens are those that are known now. Their files are read again when they change.
type tokens struct {
	demo  bool
	files []tokenFile
	now   atomic.Pointer[tokenList]
	// read is the state of the files that was read last, and failed the last one that could not be.
	read, failed string
}

// demoTokens are the two buyers, the two merchants and the operator of the embedded default.
func demoTokens() *tokens {
	t, list := &tokens{demo: true}, tokenList{}
	for token, of := range map[string]holder{"demo-u1": {buyer, "u1"}, "demo-u2": {buyer, "u2"}, "demo-m1": {merchant, "m1"}, "demo-m2": {merchant, "m2"}, "demo-operator": {operator, "demo"}} {
		list[sha256.Sum256([]byte(token))] = of
	}
	t.now.Store(&list)
	return t
}

// openTokens reads the files of the flags. A role without a file has nobody; without any file it is the demo.
func openTokens(buyers, merchants, operators string) (*tokens, error) {
	if buyers == "" {
		if merchants != "" || operators != "" {
			return nil, cli.Misusef("--merchants and --operators come with --tokens: without it the demo's tokens hold, which are public")
		}
		return demoTokens(), nil
	}
	t := &tokens{}
	for _, f := range []tokenFile{{"tokens", buyers, buyer, "caller"}, {"merchants", merchants, merchant, "merchant"}, {"operators", operators, operator, "name"}} {
		if f.path != "" {
			t.files = append(t.files, f)
		}
	}
	t.read = t.state()
	return t, t.load()
}

// state changes when a file does.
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

		for digest, of := range list {
			if other, twice := seen[digest]; twice {
				delete(all, digest)
				errs = append(errs, cli.Misusef("--%s %s: the token of %q is also that of %q in another file: each token has one role", f.flag, f.path, of.name, other.name))
				continue
			}
			all[digest], seen[digest] = of, of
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

// readAgain returns a step that reloads changed files. A failed load is retried on every step,
// because fixing a file's owner or mode changes neither its size nor its modification time.
func (t *tokens) readAgain(log *slog.Logger) func(context.Context) (int, error) {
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
		log.Info("the tokens were read again", "tokens", len(*t.now.Load()))
		return 0, nil
	}
}

// The shortest token, and the longest name: that of the push provider's addresses,
// which are callers.
const (
	minToken = 16
	maxName  = pushemulator.MaxToBytes
)

// parseTokens reads {"token": "name", …}. It refuses what would silently mean something
// else, or would be refused later, at each request: a token that comes twice, one that
// no Authorization header can carry, a name that no store can keep. Its errors show no
// token.
func parseTokens(text []byte, role role, name string) (tokenList, error) {
	if len(bytes.TrimSpace(text)) == 0 {
		return tokenList{}, nil // emptying a file revokes all of its tokens
	}
	members, err := idempotency.ObjectMembers(text)
	if err != nil {
		return nil, fmt.Errorf(`it is not a JSON object of "token": "%s" with each token once`, name)
	}
	list := tokenList{}
	for i, m := range members {
		caller, ok := m.Text()
		switch {
		case !ok:
			return nil, fmt.Errorf(`it is not a JSON object of "token": "%s": member %d has no text`, name, i+1)
		case len(m.Name) < minToken:
			return nil, fmt.Errorf("every token needs %d bytes or more, and a %s: token %d is shorter", minToken, name, i+1)
		case strings.ContainsFunc(m.Name, func(r rune) bool { return r <= ' ' || r >= 0x7f }):
			return nil, fmt.Errorf("token %d has a blank or a character that is not visible ASCII: no request could carry it", i+1)
		case caller == "" || len(caller) > maxName || strings.ContainsFunc(caller, unicode.IsControl):
			return nil, fmt.Errorf("every token needs a %s of 1 to %d bytes without control characters: that of token %d is not", name, maxName, i+1)
		}
		list[sha256.Sum256([]byte(m.Name))] = holder{role, caller}
	}
	return list, nil
}

// as looks up whose token it is, in a role.
func (t *tokens) as(r role) func(token string) (string, bool) {
	return func(token string) (string, bool) {
		of, known := (*t.now.Load())[sha256.Sum256([]byte(token))]
		return of.name, known && of.role == r
	}
}

// bearer looks up whose token a request shows.
func (t *tokens) bearer(r *http.Request) (holder, bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	of, known := (*t.now.Load())[sha256.Sum256([]byte(strings.TrimSpace(token)))]
	return of, known && strings.EqualFold(scheme, "Bearer")
}

// checkListen refuses to serve the demo buyers, whose tokens are public, to
// anybody but this machine.
func (t *tokens) checkListen(flag, address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return cli.Misusef("--%s %q is not host:port", flag, address)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return cli.Misusef("--%s %q: a port is 0 to 65535", flag, address)
	}
	if t.demo && !cli.Loopback(host) {
		return cli.Misusef("--%s %s is not loopback, and the demo's tokens are public: give --tokens FILE, or listen on 127.0.0.1", flag, address)
	}
	return nil
}
