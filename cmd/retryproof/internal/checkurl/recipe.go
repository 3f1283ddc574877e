package checkurl

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/theory/jsonpath"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/yamlfile"
	"github.com/retryproof/retryproof/internal/spelling"
)

// Placeholders that the user can put in the request. {unique} is replaced with a new value for each
// logical request, and {key} with its idempotency key.
const (
	uniqueMark = "{unique}"
	keyMark    = "{key}"
)

// recipe describes the request, how to interpret responses, how to count side effects and how to
// inject faults. docs/reference/recipes.md documents each field.
type recipe struct {
	URL     string            `yaml:"url"`
	Method  string            `yaml:"method"`
	Body    string            `yaml:"body"`
	Headers map[string]string `yaml:"headers"`
	Form    []string          `yaml:"form"`
	// KeyHeader is the name of the request header that carries the idempotency key. After
	// validation, it is empty if the key is sent in the URL or body, and the tests that alter the
	// key header are then skipped.
	KeyHeader string `yaml:"key_header"`

	Count   string `yaml:"count"`
	Select  string `yaml:"select"`
	CountBy string `yaml:"count_command"`

	ID           string        `yaml:"id"`
	Success      []string      `yaml:"success"`
	InProgress   []string      `yaml:"in_progress"`
	Rejected     []string      `yaml:"rejected"`
	IgnoreFields []string      `yaml:"ignore_fields"`
	Wait         time.Duration `yaml:"wait"`

	OtherBody   string            `yaml:"other_body"`
	OtherURL    string            `yaml:"other_url"`
	OtherCaller map[string]string `yaml:"other_caller"`
	SameCaller  map[string]string `yaml:"same_caller"`
	Outage      string            `yaml:"outage"`
	Repair      string            `yaml:"repair"`
	Restart     string            `yaml:"restart"`
	Lifetime    time.Duration     `yaml:"lifetime"`
	Only        []string          `yaml:"only"`
	Skip        []string          `yaml:"skip"`

	// source records whether each setting came from a flag or from the recipe file, which is in dir.
	source *yamlfile.File
	dir    string

	// target and the fields below it are the parsed forms of the settings URL, ID, Success,
	// InProgress and Rejected. They are set by validate.
	target                        *url.URL
	idPath                        *jsonpath.Path
	success, inProgress, rejected rules
}

func (r *recipe) errorf(field, format string, args ...any) error {
	return r.source.Wrap(field, fmt.Errorf(format, args...))
}

// dirOf returns the directory against which relative file names in a setting are resolved.
func (r *recipe) dirOf(field string) string {
	if r.source.Flag(field) != "" {
		return ""
	}
	return r.dir
}

//go:embed recipes/*.yaml
var recipes embed.FS

// load fills r from the built-in recipe called name or, if there is none, from the file at that path.
func (r *recipe) load(name string) error {
	text, err := recipes.ReadFile("recipes/" + name + ".yaml")
	if err != nil {
		if text, err = yamlfile.Read(name); err != nil {
			return fmt.Errorf("--recipe: %w (built-in recipes: retryproof, stripe, plain)", err)
		}
	}
	return r.parse(text)
}

func (r *recipe) parse(text []byte) error {
	if err := r.source.Decode(text, r); err != nil {
		return err
	}

	r.Headers = r.canonical("headers", r.Headers)
	r.OtherCaller = r.canonical("other_caller", r.OtherCaller)
	r.SameCaller = r.canonical("same_caller", r.SameCaller)
	return r.source.Err()
}

// canonical validates the headers in a field of the recipe file, and returns them by canonical name.
func (r *recipe) canonical(field string, headers map[string]string) map[string]string {
	result := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		r.source.Check(field+"."+name, checkHeader(name, headers[name]))
		result[http.CanonicalHeaderKey(name)] = headers[name]
	}

	r.source.Require(len(result) == len(headers), field, "a header is set twice")
	return result
}

// read loads the settings from --recipe, if given, overrides them with the other flags and
// validates the result.
func (c *Command) read() (*recipe, error) {
	r := &recipe{source: yamlfile.New(c.Recipe), dir: filepath.Dir(c.Recipe)}
	if c.Recipe != "" {
		if err := r.load(c.Recipe); err != nil {
			return nil, err
		}
	}

	if err := c.override(r); err != nil {
		return nil, err
	}
	if r.URL == "" && c.Recipe != "" {
		return nil, fmt.Errorf("%s:1:1: url is required, in the recipe file or as a command-line argument", c.Recipe)
	}
	if r.URL == "" {
		return nil, errors.New("a URL or a curl command is required")
	}

	return r, r.validate(c.FormString)
}

// override replaces the recipe's settings with those given as flags. Headers are merged.
func (c *Command) override(r *recipe) error {
	body, err := c.body()
	if err != nil {
		return err
	}

	// A flag also replaces the recipe's alternative to it.
	if body != "" || len(c.Form)+len(c.FormString) > 0 {
		r.Body, r.Form = "", nil
	}
	if c.CountBy != "" {
		r.Count, r.Select = "", ""
	}
	if c.Count != "" {
		r.CountBy = ""
	}

	for _, f := range []struct {
		field, flag   string
		target, value any
	}{
		{"url", "URL", &r.URL, cmp.Or(c.URL, c.Target)},
		{"method", "--request", &r.Method, c.Method},
		{"headers", "--header", &r.Headers, append(c.headers(), c.Headers...)},
		{"body", "--data", &r.Body, body},
		{"form", "--form", &r.Form, c.Form},
		{"key_header", "--key-header", &r.KeyHeader, c.KeyHeader},
		{"count", "--count", &r.Count, c.Count},
		{"select", "--select", &r.Select, c.Select},
		{"count_command", "--count-command", &r.CountBy, c.CountBy},
		{"id", "--id", &r.ID, c.ID},
		{"success", "--success", &r.Success, c.Success},
		{"in_progress", "--in-progress", &r.InProgress, c.InProgress},
		{"rejected", "--rejected", &r.Rejected, c.Rejected},
		{"ignore_fields", "--ignore-field", &r.IgnoreFields, c.IgnoreFields},
		{"wait", "--wait", &r.Wait, c.Wait},
		{"other_body", "--other-body", &r.OtherBody, c.OtherBody},
		{"other_url", "--other-url", &r.OtherURL, c.OtherURL},
		{"other_caller", "--other-caller", &r.OtherCaller, c.OtherCaller},
		{"same_caller", "--same-caller", &r.SameCaller, c.SameCaller},
		{"outage", "--outage", &r.Outage, c.Outage},
		{"repair", "--repair", &r.Repair, c.Repair},
		{"restart", "--restart", &r.Restart, c.Restart},
		{"lifetime", "--lifetime", &r.Lifetime, c.Lifetime},
		{"only", "--only", &r.Only, c.Only},
		{"skip", "--skip", &r.Skip, c.Skip},
	} {
		given, err := assign(f.target, f.value)
		if err != nil {
			return fmt.Errorf("%s: %w", f.flag, err)
		}
		if given || !r.source.Has(f.field) {
			r.source.SetFlag(f.field, f.flag)
		}
	}

	return nil
}

// assign stores value, which comes from a command-line flag, in the setting that target points to.
// If the flag was not given, it keeps the setting and returns false.
func assign(target, value any) (given bool, err error) {
	switch target := target.(type) {
	case *string:
		given, *target = value != "", cmp.Or(value.(string), *target)
	case *time.Duration:
		given, *target = value != time.Duration(0), cmp.Or(value.(time.Duration), *target)
	case *[]string:
		if given = len(value.([]string)) > 0; given {
			*target = value.([]string)
		}

	case *map[string]string:
		if *target == nil {
			*target = map[string]string{}
		}
		for _, line := range value.([]string) {
			name, text, ok := strings.Cut(line, ":")
			if !ok {
				return false, errors.New("expected a header in the form 'Name: value'")
			}

			name, text = strings.TrimSpace(name), strings.TrimSpace(text)
			if err := checkHeader(name, text); err != nil {
				return false, err
			}
			given, (*target)[http.CanonicalHeaderKey(name)] = true, text
		}
	}

	return given, nil
}

// httpToken matches a method or a header name (RFC 9110, section 5.6.2).
var httpToken = regexp.MustCompile("^[!#$%&'*+.^_`|~0-9A-Za-z-]+$")

func checkHeader(name, value string) error {
	if !httpToken.MatchString(name) {
		return fmt.Errorf("%q is not a valid header name", name)
	}
	if strings.ContainsAny(value, "\r\n\x00") {
		return fmt.Errorf("the value of header %s contains a line break or NUL byte", name)
	}
	return checkPlaceholders(value)
}

var placeholder = regexp.MustCompile(`\{+[A-Za-z]{3,8}\}`)

// checkPlaceholders returns an error if text contains a misspelling of {unique} or {key}. Other
// text in braces is allowed, and is sent as it is.
func checkPlaceholders(text string) error {
	for _, found := range placeholder.FindAllString(text, -1) {
		lower := strings.ToLower(found)
		similar := spelling.Distance(lower, uniqueMark) <= 2 || spelling.Distance(lower, keyMark) <= 1
		if similar && found != uniqueMark && found != keyMark {
			return fmt.Errorf("unknown placeholder %s (use %s or %s)", found, uniqueMark, keyMark)
		}
	}
	return nil
}
