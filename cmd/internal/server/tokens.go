package server

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/textfile"
	"github.com/retryproof/retryproof/extend"
)

// Role is the access level that a bearer token grants.
type Role int

// The roles that a bearer token can grant. The payment service uses all of them, and the proxy only
// Operator and Viewer.
const (
	Buyer Role = iota
	Merchant
	Operator
	Viewer // an operator who can only read the console
)

// Identity is the role and name of a bearer token's owner.
type Identity struct {
	Role Role
	Name string
}

// tokenList maps the hash of each bearer token to its owner. Hashing keeps tokens out of memory
// dumps and logs, and prevents timing attacks on the lookup.
type tokenList map[[sha256.Size]byte]Identity

// TokenFile describes a JSON file that maps the bearer tokens of one role to their owners' names.
type TokenFile struct {
	Setting string // the flag or configuration key that set Path; shown in error messages
	Path    string // path of the JSON file of bearer tokens; empty if the role has none
	Role    Role
	Names   string // what error messages call a token's owner, such as "merchant"

	// Live is true if the service moves real money. The file is then rejected if it contains one of
	// the public sample tokens from the repository's deployment files.
	Live bool
}

// sampleSuffix ends every public sample token in the repository's deployment files, so that those
// tokens can be rejected if STRIPE_API_KEY is a live key.
const sampleSuffix = "-has-this-token"

// Tokens holds the bearer tokens that the server accepts. They are loaded from files, and reloaded
// when the files change.
type Tokens struct {
	files []TokenFile
	now   atomic.Pointer[tokenList]
	// known is the set of owners (role and name) that have a valid bearer token.
	known atomic.Pointer[map[Identity]bool]
	// read holds the token files' sizes and modification times at the last successful load. failed
	// identifies the last load error that was logged, so that it is logged only once.
	read, failed string
}

// FixedTokens returns a set of bearer tokens that is never reloaded. identities maps each token to
// its owner.
func FixedTokens(identities map[string]Identity) *Tokens {
	t, list := &Tokens{}, tokenList{}
	for token, who := range identities {
		list[sha256.Sum256([]byte(token))] = who
	}

	t.replace(list)
	return t
}

// LoadTokens reads the valid bearer tokens from files. To reload them when they change, add
// [Tokens.ReloadTask] to a retryproof.Client.
func LoadTokens(files ...TokenFile) (*Tokens, error) {
	t := &Tokens{}
	for _, f := range files {
		if f.Path != "" {
			t.files = append(t.files, f)
		}
	}

	t.read = t.state()
	return t, t.load()
}

// CheckNotEmpty returns an error for each file that has no token. Such a file is valid, because emptying it
// revokes its tokens, but a deployment may also have failed to fill it.
func (t *Tokens) CheckNotEmpty() error {
	hasTokens := map[Role]bool{}
	for who := range *t.known.Load() {
		hasTokens[who.Role] = true
	}

	var errs []error
	for _, f := range t.files {
		if !hasTokens[f.Role] {
			errs = append(errs, cli.Misusef("%s %s has no token: add one, or remove the setting", f.Setting, f.Path))
		}
	}
	return errors.Join(errs...)
}

// ReloadTask returns the background task that reloads the bearer token files when they change.
func (t *Tokens) ReloadTask(log *slog.Logger) extend.Task {
	return extend.Task{Name: "tokens", RunOnce: t.reloader(log), Interval: 2 * time.Second}
}

// state returns a string that changes when the size or modification time of any token file does.
func (t *Tokens) state() string {
	var out strings.Builder
	for _, f := range t.files {
		out.WriteString(fileState(f.Path))
	}
	return out.String()
}

func fileState(path string) string {
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}
	return fmt.Sprintln(path, info.Size(), info.ModTime().UnixNano())
}

// load replaces the valid bearer tokens with the contents of the files. It fails closed: a file
// that is missing or invalid grants nothing, and neither does a token listed in two files. The
// other files still take effect.
func (t *Tokens) load() error {
	var errs []error
	all, seen := tokenList{}, tokenList{}
	for _, f := range t.files {
		list, err := f.read()

		for digest, who := range list {
			if other, twice := seen[digest]; twice {
				delete(all, digest)
				err = cli.Misusef("%s %s: the bearer token of %q is also assigned to %q in another file: "+
					"a token may have only one role",
					f.Setting, f.Path, who.Name, other.Name)
				continue
			}
			all[digest], seen[digest] = who, who
		}
		errs = append(errs, err)
	}

	t.replace(all)
	return errors.Join(errs...)
}

func (f TokenFile) read() (tokenList, error) {
	text, err := textfile.Read(f.Path, textfile.MaxData)
	if err != nil {
		return nil, cli.Misusef("%s: %w", f.Setting, err)
	}
	list, err := parseTokens(text, f.Role, f.Names)
	if err != nil {
		return nil, cli.Misusef("%s %s: %w", f.Setting, f.Path, err)
	}
	if f.Live && bytes.Contains(text, []byte(sampleSuffix+`"`)) {
		return nil, cli.Misusef("%s %s contains a publicly known sample token, and STRIPE_API_KEY is a live key: "+
			"replace the token with the output of openssl rand -hex 32", f.Setting, f.Path)
	}
	return list, nil
}

// reloader returns the function that the reload task calls periodically to load changed token
// files. After a failure it retries on every call, even if the files look unchanged, because fixing
// a file's owner or mode changes neither its size nor its modification time.
func (t *Tokens) reloader(log *slog.Logger) func(context.Context) (int, error) {
	valid := *t.now.Load() // as of the last successful load
	return func(context.Context) (int, error) {
		now := t.state()
		if now == t.read && t.failed == "" {
			return 0, nil
		}
		if err := t.load(); err != nil {
			// Log each error only once for each version of the files.
			if t.failed != err.Error()+now {
				count, owners := valid.missingFrom(*t.now.Load())
				log.Error("token file cannot be read; its tokens are rejected until it is fixed",
					"error", err, "rejected_tokens", count, "owners", owners)
			}
			t.failed = err.Error() + now
			return 0, nil
		}

		t.read, t.failed = now, ""
		valid = *t.now.Load()
		log.Info("reloaded token files", "tokens", len(valid))
		return 0, nil
	}
}

// maxOwnersLogged limits the names in one log entry.
const maxOwnersLogged = 20

// missingFrom counts the tokens of l that current lacks, and lists the first of their owners by name.
func (l tokenList) missingFrom(current tokenList) (count int, owners string) {
	var names []string
	for digest, who := range l { // order: sorted below
		if _, kept := current[digest]; !kept {
			names = append(names, who.Name)
		}
	}
	count = len(names)

	slices.Sort(names)
	names = slices.Compact(names)
	if more := len(names) - maxOwnersLogged; more > 0 {
		names = append(names[:maxOwnersLogged], fmt.Sprintf("and %d more", more))
	}
	return count, strings.Join(names, ", ")
}

// The minimum length of a bearer token and the maximum length of its owner's name, in bytes. A name
// must fit the recipient field of a push notification.
const (
	minToken = 16
	maxName  = 128
)

// parseTokens parses a JSON object that maps bearer tokens to their owners' names. It rejects
// duplicate tokens, tokens that are invalid in an Authorization header, and names that cannot be
// stored. Errors never include a token.
func parseTokens(text []byte, role Role, name string) (tokenList, error) {
	if len(bytes.TrimSpace(text)) == 0 {
		return tokenList{}, nil // emptying a file revokes all of its tokens
	}

	entries, err := textfile.Entries(text, "token")
	if err != nil {
		return nil, fmt.Errorf(`%w (expected "token": "%s" pairs with unique tokens)`, err, name)
	}

	list := tokenList{}
	for i, m := range entries {
		caller, ok := m.Text()
		switch {
		case !ok:
			return nil, fmt.Errorf(`line %d: value %d is not a string (expected "token": "%s" pairs)`, m.Line, i+1, name)
		case len(m.Name) < minToken:
			return nil, fmt.Errorf("line %d: bearer token %d in the file is shorter than %d bytes", m.Line, i+1, minToken)
		case strings.ContainsFunc(m.Name, func(r rune) bool { return r <= ' ' || r >= 0x7f }):
			return nil, fmt.Errorf("line %d: bearer token %d in the file must contain only visible ASCII characters, "+
				"without spaces", m.Line, i+1)
		case caller == "" || len(caller) > maxName || strings.ContainsFunc(caller, unicode.IsControl):
			return nil, fmt.Errorf("line %d: bearer token %d in the file must map to a %s of 1 to %d bytes "+
				"without control characters", m.Line, i+1, name, maxName)
		case caller != strings.TrimSpace(caller):
			return nil, fmt.Errorf("line %d: the %s of bearer token %d has white space at one end", m.Line, name, i+1)
		}

		list[sha256.Sum256([]byte(m.Name))] = Identity{role, caller}
	}

	return list, nil
}

// As returns a function that looks up a bearer token and returns its owner's name. The function
// reports false unless the token has role r.
func (t *Tokens) As(r Role) func(token string) (string, bool) {
	return func(token string) (string, bool) {
		who, known := t.owner(token)
		return who.Name, known && who.Role == r
	}
}

func (t *Tokens) owner(token string) (Identity, bool) {
	who, known := (*t.now.Load())[sha256.Sum256([]byte(token))]
	return who, known
}

func (t *Tokens) replace(list tokenList) {
	known := map[Identity]bool{}
	for _, who := range list {
		known[who] = true
	}
	t.known.Store(&known)
	t.now.Store(&list)
}

// Knows returns a function that reports whether the named user has a valid bearer token with role
// r.
func (t *Tokens) Knows(r Role) func(name string) bool {
	return func(name string) bool { return (*t.known.Load())[Identity{r, name}] }
}

// Bearer authenticates the request's bearer token.
func (t *Tokens) Bearer(r *http.Request) (Identity, bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	who, known := t.owner(strings.TrimSpace(token))
	return who, known && strings.EqualFold(scheme, "Bearer")
}
