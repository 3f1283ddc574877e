package checkurl

import (
	"bytes"
	"cmp"
	"flag"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"strings"
	"testing"
)

var renameSeed = flag.Uint64("corpus.seed", 0, "seed of the random field names (default: random)")

// renaming gives every field and parameter a random name of the same length, by permuting the alphabet.
// It applies between the checker and the shop. A nil renaming changes nothing.
type renaming struct{ out, in *strings.Replacer }

func newRenaming(t *testing.T) *renaming {
	t.Helper()
	seed := cmp.Or(*renameSeed, rand.Uint64())
	t.Logf("-corpus.seed %d", seed)

	var out, in []string
	for from, to := range rand.New(rand.NewPCG(seed, 0)).Perm(26) {
		a, b := string(rune('a'+from)), string(rune('a'+to))
		out, in = append(out, a, b), append(in, b, a)
	}
	return &renaming{strings.NewReplacer(out...), strings.NewReplacer(in...)}
}

var (
	// fieldName matches a name in JSON, a form, a query or a JSONPath.
	fieldName = regexp.MustCompile(`"\w+" ?:|(^|[?&])[\w%]+=|\$\.\w+`)
	partName  = regexp.MustCompile(`; name="\w+"`)
)

func rename(text string, r *strings.Replacer) string {
	text = partName.ReplaceAllStringFunc(text, func(m string) string { return m[:7] + r.Replace(m[7:]) })
	return fieldName.ReplaceAllStringFunc(text, r.Replace)
}

func (n *renaming) args(args []string) []string {
	for i := 0; n != nil && i < len(args); i++ {
		if i > 0 && args[i-1] == "--ignore-field" {
			args[i] = n.out.Replace(args[i])
		} else {
			args[i] = rename(args[i], n.out)
		}
	}
	return args
}

func (n *renaming) handler(next http.Handler) http.Handler {
	if n == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewBufferString(rename(string(body), n.in)))
		r.URL.RawQuery = rename(r.URL.RawQuery, n.in)
		next.ServeHTTP(renamingWriter{w, n.out}, r)
	})
}

type renamingWriter struct {
	http.ResponseWriter
	out *strings.Replacer
}

func (w renamingWriter) Write(p []byte) (int, error) {
	return io.WriteString(w.ResponseWriter, rename(string(p), w.out))
}

func (w renamingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
