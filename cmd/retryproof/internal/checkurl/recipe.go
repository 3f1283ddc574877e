package checkurl

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/theory/jsonpath"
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
	URL, Method, Body string
	Headers           map[string]string
	Form              []string
	// KeyHeader is the name of the request header that carries the idempotency key. After
	// validation, it is empty if the key is sent in the URL or body, and the tests that alter the
	// key header are then skipped.
	KeyHeader string

	Count, Select, CountBy string

	ID                            string
	Success, InProgress, Rejected []string
	IgnoreFields                  []string
	Wait                          time.Duration

	OtherBody, OtherURL     string
	OtherCaller, SameCaller map[string]string
	Outage, Repair, Restart string
	Lifetime                time.Duration
	Only, Skip              []string

	// sources records where each setting was given, keyed by its name in a recipe file.
	sources map[string]source

	// target and the fields below it are the parsed forms of the settings URL, ID, Success,
	// InProgress and Rejected. They are set by validate.
	target                        *url.URL
	idPath                        *jsonpath.Path
	success, inProgress, rejected rules
}

// source records where the user gave a setting, in a flag or at a line of a YAML recipe file, so
// that error messages can point to it.
type source struct {
	// label prefixes errors about the setting: a flag name, or FILE:LINE:COLUMN and the field name.
	label string
	// items is set if the setting is a list in a YAML recipe file. It holds each item's position in
	// the file, to prefix errors about that item.
	items []string
	dir   string // the directory against which relative file names are resolved
}

func (r *recipe) errorf(field, format string, args ...any) error {
	return fmt.Errorf("%s: %w", r.sources[field].label, fmt.Errorf(format, args...))
}

// itemError prefixes err with the flag or file position from which item i of a list setting came.
// field is the setting's name.
func (r *recipe) itemError(field string, i int, err error) error {
	if items := r.sources[field].items; i < len(items) {
		return fmt.Errorf("%s: %w", items[i], err)
	}
	return r.errorf(field, "%w", err)
}

// read loads the settings from --recipe, if given, overrides them with the other flags and
// validates the result.
func (c *Command) read() (*recipe, error) {
	r := &recipe{sources: map[string]source{}}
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

	settings := r.settings()
	for _, f := range []struct {
		field, flag string
		value       any
	}{
		{"url", "URL", cmp.Or(c.URL, c.Target)},
		{"method", "--request", c.Method},
		{"headers", "--header", append(c.headers(), c.Headers...)},
		{"body", "--data", body},
		{"form", "--form", c.Form},
		{"key_header", "--key-header", c.KeyHeader},
		{"count", "--count", c.Count},
		{"select", "--select", c.Select},
		{"count_command", "--count-command", c.CountBy},
		{"id", "--id", c.ID},
		{"success", "--success", c.Success},
		{"in_progress", "--in-progress", c.InProgress},
		{"rejected", "--rejected", c.Rejected},
		{"ignore_fields", "--ignore-field", c.IgnoreFields},
		{"wait", "--wait", c.Wait},
		{"other_body", "--other-body", c.OtherBody},
		{"other_url", "--other-url", c.OtherURL},
		{"other_caller", "--other-caller", c.OtherCaller},
		{"same_caller", "--same-caller", c.SameCaller},
		{"outage", "--outage", c.Outage},
		{"repair", "--repair", c.Repair},
		{"restart", "--restart", c.Restart},
		{"lifetime", "--lifetime", c.Lifetime},
		{"only", "--only", c.Only},
		{"skip", "--skip", c.Skip},
	} {
		given, err := assign(settings[f.field], f.value)
		if err != nil {
			return fmt.Errorf("%s: %w", f.flag, err)
		}
		if given || r.sources[f.field].label == "" {
			r.sources[f.field] = source{label: f.flag}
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
		similar := editDistance(lower, uniqueMark) <= 2 || editDistance(lower, keyMark) <= 1
		if similar && found != uniqueMark && found != keyMark {
			return fmt.Errorf("unknown placeholder %s (use %s or %s)", found, uniqueMark, keyMark)
		}
	}
	return nil
}
