package checkurl

import (
	"embed"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

//go:embed recipes/*.yaml
var recipes embed.FS

// settings maps each field name of a YAML recipe file to a pointer to the field of r that stores
// it.
func (r *recipe) settings() map[string]any {
	return map[string]any{
		"url":           &r.URL,
		"method":        &r.Method,
		"headers":       &r.Headers,
		"body":          &r.Body,
		"form":          &r.Form,
		"key_header":    &r.KeyHeader,
		"count":         &r.Count,
		"select":        &r.Select,
		"count_command": &r.CountBy,
		"id":            &r.ID,
		"success":       &r.Success,
		"in_progress":   &r.InProgress,
		"rejected":      &r.Rejected,
		"ignore_fields": &r.IgnoreFields,
		"wait":          &r.Wait,
		"other_body":    &r.OtherBody,
		"other_url":     &r.OtherURL,
		"other_caller":  &r.OtherCaller,
		"same_caller":   &r.SameCaller,
		"outage":        &r.Outage,
		"repair":        &r.Repair,
		"restart":       &r.Restart,
		"lifetime":      &r.Lifetime,
		"only":          &r.Only,
		"skip":          &r.Skip,
	}
}

// load fills r from the built-in recipe called name or, if there is none, from the YAML file at
// that path.
func (r *recipe) load(name string) error {
	text, err := recipes.ReadFile("recipes/" + name + ".yaml")
	if err != nil {
		if text, err = os.ReadFile(name); err != nil {
			return fmt.Errorf("--recipe: %w (built-in recipes: retryproof, stripe, plain)", err)
		}
	}
	return r.parse(name, text)
}

var yamlPosition = regexp.MustCompile(`^yaml: (?:line (\d+): )?`)

// parse fills r from the YAML text of a recipe file, and records the line and column of each value
// for error messages. Its own errors also start with the file position.
func (r *recipe) parse(file string, text []byte) error {
	var document yaml.Node
	if err := yaml.Unmarshal(text, &document); err != nil {
		line, problem := "1", err.Error()
		if m := yamlPosition.FindStringSubmatch(problem); m != nil {
			problem = problem[len(m[0]):]
			if m[1] != "" {
				line = m[1]
			}
		}
		return fmt.Errorf("%s:%s: invalid YAML: %s", file, line, problem)
	}
	if len(document.Content) == 0 || document.Content[0].Kind != yaml.MappingNode {
		return fmt.Errorf("%s:1:1: expected a YAML mapping with fields such as url and body", file)
	}

	settings := r.settings()
	for pair := range slices.Chunk(document.Content[0].Content, 2) {
		name, value := pair[0].Value, pair[1]
		target, known := settings[name]
		if !known {
			return fmt.Errorf("%s: unknown field %q%s", position(file, pair[0]), name,
				suggest(name, slices.Sorted(maps.Keys(settings))))
		}
		if _, repeated := r.sources[name]; repeated {
			return fmt.Errorf("%s: field %s is set twice", position(file, pair[0]), name)
		}

		if value.Kind == yaml.AliasNode {
			value = value.Alias
		}
		if at, err := decode(value, target); err != nil {
			return fmt.Errorf("%s: %s: %w", position(file, at), name, err)
		}

		s := source{label: position(file, value) + ": " + name, dir: filepath.Dir(file)}
		for _, item := range value.Content {
			s.items = append(s.items, position(file, item)+": "+name)
		}
		r.sources[name] = s
	}

	return nil
}

func position(file string, n *yaml.Node) string {
	return fmt.Sprintf("%s:%d:%d", file, n.Line, n.Column)
}

// decode stores a YAML value in target. With an error it returns the offending node.
func decode(n *yaml.Node, target any) (*yaml.Node, error) {
	switch target := target.(type) {
	case *string:
		if n.Kind == yaml.AliasNode {
			n = n.Alias
		}
		if n.Kind != yaml.ScalarNode {
			return n, errors.New("expected a string; in YAML, put JSON and placeholders such as {key} in single quotes")
		}
		if n.Tag == "!!null" {
			return n, errors.New("the field is empty; a value is required")
		}
		*target = n.Value

	case *time.Duration:
		var err error
		*target, err = cli.ParseDuration(n.Value)
		return n, err

	case *[]string:
		items := n.Content
		if n.Kind != yaml.SequenceNode {
			items = []*yaml.Node{n}
		}

		*target = make([]string, len(items))
		for i, item := range items {
			if at, err := decode(item, &(*target)[i]); err != nil {
				return at, err
			}
		}

	case *map[string]string:
		return decodeHeaders(n, target)
	}

	return n, nil
}

func decodeHeaders(n *yaml.Node, target *map[string]string) (*yaml.Node, error) {
	if n.Kind != yaml.MappingNode {
		return n, errors.New("expected one indented 'Name: value' line per header")
	}

	*target = map[string]string{}
	for pair := range slices.Chunk(n.Content, 2) {
		var value string
		if at, err := decode(pair[1], &value); err != nil {
			return at, err
		}
		if err := checkHeader(pair[0].Value, value); err != nil {
			return pair[0], err
		}
		(*target)[http.CanonicalHeaderKey(pair[0].Value)] = value
	}

	return n, nil
}

// suggest returns text to append to an "unknown field" error: the candidate that word probably
// misspells, or else the list of all candidates.
func suggest(word string, candidates []string) string {
	best := slices.MinFunc(candidates, func(a, b string) int {
		return editDistance(word, a) - editDistance(word, b)
	})
	if editDistance(word, best) <= 2 {
		return fmt.Sprintf(" (did you mean the %s field?)", best)
	}
	return " (expected one of these fields: " + strings.Join(candidates, ", ") + ")"
}

// editDistance returns the Levenshtein distance between the bytes of a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}

	return row[len(b)]
}
