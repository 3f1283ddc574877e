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

// recipe is a request, how its effects are counted, and what may be done to the server.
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

// curlFlags are in many a pasted command. The hidden ones of its output change nothing here.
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

// WithoutCurl takes the word curl out of a command that was pasted behind "check url".
func WithoutCurl(args []string) []string {
	if len(args) > 2 && args[0] == "check" && args[1] == "url" && args[2] == "curl" {
		return slices.Concat(args[:2], args[3:])
	}
	return args
}

// headers are what curl makes of its flags.
func (f curlFlags) headers() []string {
	var out []string
	for name, value := range map[string]string{"Cookie": f.Cookie, "User-Agent": f.Agent, "Referer": f.Referer} { // order: each is set by itself
		if value != "" {
			out = append(out, name+": "+value)
		}
	}
	if f.User != "" {
		out = append(out, "Authorization: Basic "+base64.StdEncoding.EncodeToString([]byte(f.User)))
	}
	return out
}

// read joins the recipe and the flags.
func (c *Command) read() (r recipe, err error) {
	if c.Recipe != "" {
		if r, err = readRecipe(c.Recipe); err != nil {
			return r, err
		}
	}
	if r.URL = cmp.Or(c.URL, c.Target, r.URL); r.URL == "" {
		return r, errors.New("give the URL, or a whole curl command")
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
	r.Count, r.Select, r.ID = cmp.Or(c.Count, r.Count), cmp.Or(c.Select, r.Select, "$"), cmp.Or(c.ID, r.ID, "$.id")
	r.CountBy, r.KeyHeader = cmp.Or(c.CountBy, r.CountBy), cmp.Or(c.KeyHeader, r.KeyHeader, "Idempotency-Key")
	r.Outage, r.Repair, r.Restart = cmp.Or(c.Outage, r.Outage), cmp.Or(c.Repair, r.Repair), cmp.Or(c.Restart, r.Restart)
	if (r.Outage == "") != (r.Repair == "") {
		return r, errors.New("--outage and --repair belong together")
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
			return r, fmt.Errorf("--recipe: %w (retryproof, stripe and plain ship)", err)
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

// fileOr is the text, or that of the file that it names as @FILE.
func fileOr(text string) (string, error) {
	path, ok := strings.CutPrefix(text, "@")
	if !ok {
		return text, nil
	}
	file, err := os.ReadFile(path)
	return string(file), err
}

// withHeaders adds lines to headers, whose names it spells in one way.
func withHeaders(given map[string]string, lines []string) (map[string]string, error) {
	all := map[string]string{}
	for name, value := range given { // order: each by itself
		all[http.CanonicalHeaderKey(name)] = value
	}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("a header is 'Name: value', not %q", line)
		}
		all[http.CanonicalHeaderKey(strings.TrimSpace(name))] = strings.TrimSpace(value)
	}
	return all, nil
}
