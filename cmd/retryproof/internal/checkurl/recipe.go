package checkurl

import (
	"bytes"
	"cmp"
	"embed"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

//go:embed recipes/*.yaml
var recipes embed.FS

// recipe describes the request, how to count its side effects, and how to inject faults.
type recipe struct {
	URL         string            `yaml:"url"`
	Method      string            `yaml:"method"`
	Headers     map[string]string `yaml:"headers"`
	Body        string            `yaml:"body"`
	OtherBody   string            `yaml:"other_body"`
	OtherCaller map[string]string `yaml:"other_caller"`
	KeyHeader   string            `yaml:"key_header"`
	Count       string            `yaml:"count"`
	Select      string            `yaml:"select"`
	CountBy     string            `yaml:"count_command"`
	ID          string            `yaml:"id"`
	Outage      string            `yaml:"outage"`
	Repair      string            `yaml:"repair"`
	Restart     string            `yaml:"restart"`
}

// curlFlags accepts options common in pasted curl commands. Output options are ignored.
type curlFlags struct {
	Target    string   `name:"url" hidden:""`
	Encoded   []string `name:"data-urlencode" sep:"none" hidden:""`
	User      string   `short:"u" hidden:""`
	Cookie    string   `short:"b" hidden:""`
	Agent     string   `name:"user-agent" short:"A" hidden:""`
	Referer   string   `short:"e" hidden:""`
	Insecure  bool     `short:"k" hidden:""`
	Include   bool     `short:"i" hidden:""`
	Silent    bool     `short:"s" hidden:""`
	ShowError bool     `short:"S" hidden:""`
	Verbose   bool     `short:"v" hidden:""`
	Fail      bool     `short:"f" hidden:""`
	Location  bool     `short:"L" hidden:""`
	Output    string   `short:"o" hidden:""`
	WriteOut  string   `short:"w" hidden:""`
	MaxTime   string   `short:"m" hidden:""`

	Compressed bool `hidden:""`
}

// WithoutCurl removes the word "curl" from a command pasted after "check url".
func WithoutCurl(args []string) []string {
	if len(args) > 2 && args[0] == "check" && args[1] == "url" && args[2] == "curl" {
		return slices.Concat(args[:2], args[3:])
	}
	return args
}

// headers returns the headers that curl derives from these flags.
func (f curlFlags) headers() []string {
	var out []string
	for name, value := range map[string]string{
		"Cookie":     f.Cookie,
		"User-Agent": f.Agent,
		"Referer":    f.Referer,
	} { // order: independent
		if value != "" {
			out = append(out, name+": "+value)
		}
	}

	if f.User != "" {
		out = append(out, "Authorization: Basic "+base64.StdEncoding.EncodeToString([]byte(f.User)))
	}

	return out
}

// read loads the recipe and applies flag overrides and defaults.
func (c *Command) read() (r recipe, err error) {
	if c.Recipe != "" {
		if r, err = readRecipe(c.Recipe); err != nil {
			return r, err
		}
	}
	if r.URL = cmp.Or(c.URL, c.Target, r.URL); r.URL == "" {
		return r, errors.New("a URL or a curl command is required")
	}

	if !strings.Contains(r.URL, "://") { // as curl does
		r.URL = "http://" + r.URL
	}

	body, err := c.body()
	if err != nil {
		return r, err
	}
	if r.OtherBody, err = fileOr(cmp.Or(c.OtherBody, r.OtherBody)); err != nil {
		return r, err
	}
	if r.Body, err = fileOr(r.Body); err != nil {
		return r, err
	}

	r.Body, r.Method = cmp.Or(body, r.Body), cmp.Or(c.Method, r.Method, "POST")
	r.Count = cmp.Or(c.Count, r.Count)
	r.Select = cmp.Or(c.Select, r.Select, "$")
	r.ID = cmp.Or(c.ID, r.ID, "$.id")
	r.CountBy = cmp.Or(c.CountBy, r.CountBy)
	r.KeyHeader = cmp.Or(c.KeyHeader, r.KeyHeader, "Idempotency-Key")
	r.Outage = cmp.Or(c.Outage, r.Outage)
	r.Repair = cmp.Or(c.Repair, r.Repair)
	r.Restart = cmp.Or(c.Restart, r.Restart)
	if (r.Outage == "") != (r.Repair == "") {
		return r, errors.New("--outage and --repair must be used together")
	}
	if r.Headers, err = withHeaders(r.Headers, append(c.headers(), c.Headers...)); err == nil {
		r.OtherCaller, err = withHeaders(r.OtherCaller, c.OtherCaller)
	}

	return r, err
}

func readRecipe(name string) (r recipe, err error) {
	text, err := recipes.ReadFile("recipes/" + name + ".yaml")
	if err != nil {
		if text, err = os.ReadFile(name); err != nil {
			return r, fmt.Errorf("--recipe: %w (built-in recipes: retryproof, stripe, plain)", err)
		}
	}

	d := yaml.NewDecoder(bytes.NewReader(text))
	d.KnownFields(true)
	if err := d.Decode(&r); err != nil {
		return r, fmt.Errorf("--recipe %s: %w", name, err)
	}

	return r, nil
}

// body joins the parts of a body as curl does.
func (c *Command) body() (string, error) {
	var parts []string
	for _, part := range c.Body {
		text, err := fileOr(part)
		if err != nil {
			return "", err
		}
		parts = append(parts, text)
	}

	for _, part := range c.Encoded {
		name, value, named := strings.Cut(part, "=")
		if !named {
			name, value = "", part
		}
		encoded := strings.ReplaceAll(url.QueryEscape(value), url.QueryEscape("{unique}"), "{unique}")
		parts = append(parts, strings.TrimPrefix(name+"="+encoded, "="))
	}

	return strings.Join(parts, "&"), nil
}

// fileOr returns the contents of the file if text is @FILE, and text otherwise.
func fileOr(text string) (string, error) {
	path, ok := strings.CutPrefix(text, "@")
	if !ok {
		return text, nil
	}
	file, err := os.ReadFile(path)
	return string(file), err
}

// withHeaders merges "Name: value" lines into given and canonicalizes the names.
func withHeaders(given map[string]string, lines []string) (map[string]string, error) {
	all := map[string]string{}
	for name, value := range given { // order: independent
		all[http.CanonicalHeaderKey(name)] = value
	}

	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("invalid header %q: expected 'Name: value'", line)
		}
		all[http.CanonicalHeaderKey(strings.TrimSpace(name))] = strings.TrimSpace(value)
	}

	return all, nil
}
