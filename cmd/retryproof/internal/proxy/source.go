package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/theory/jsonpath"
	"go.yaml.in/yaml/v3"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// source decodes a YAML file and keeps the position of each setting, which yaml.Unmarshal would
// discard. A setting is named by its path, such as "routes[0].lookup.path".
type source struct {
	name   string
	places map[string]string // maps each setting's path to "FILE:LINE:COLUMN", or to its flag
	err    error             // the first error from decoding or validating the configuration
}

func newSource(name string) *source { return &source{name: name, places: map[string]string{}} }

func index(path string, i int) string { return fmt.Sprintf("%s[%d]", path, i) }

func (s *source) has(path string) bool { return s.places[path] != "" }

// locate returns "FILE:LINE:COLUMN: path" for the setting at path, to begin an error message. A
// setting that is not in the file gets its nearest parent's position. For a setting given by a
// flag, it returns the flag's name.
func (s *source) locate(path string) string {
	for at := path; at != ""; at = at[:max(strings.LastIndexAny(at, ".["), 0)] {
		switch place := s.places[at]; {
		case strings.HasPrefix(place, "--"):
			return place
		case place != "":
			return place + ": " + path
		}
	}
	return strings.TrimSuffix(s.name+": "+path, ": ")
}

// wrap returns err as a usage error, prefixed with the file position or flag of the setting at
// path.
func (s *source) wrap(path string, err error) error {
	return cli.Misusef("%s: %w", s.locate(path), err)
}

func (s *source) check(path string, err error) {
	if err != nil && s.err == nil {
		s.err = s.wrap(path, err)
	}
}

func (s *source) require(ok bool, path, format string, args ...any) {
	if !ok {
		s.check(path, fmt.Errorf(format, args...))
	}
}

// jsonPath parses text, the value of the setting at path, as a JSONPath (RFC 9535). It returns nil
// if text is empty, and records a syntax error in s.err.
func (s *source) jsonPath(path, text string) *jsonpath.Path {
	if text == "" {
		return nil
	}
	parsed, err := jsonpath.Parse(text)
	s.require(err == nil, path, "%v; expected a JSONPath such as $.orders[0]", err)
	return parsed
}

var syntaxError = regexp.MustCompile(`^yaml: line (\d+): (.*)`)

// decode parses the YAML configuration in text and sets the fields of into that it mentions. The
// other fields keep their values. Any error is recorded in s.err.
func (s *source) decode(text []byte, into *settings) {
	var document, second yaml.Node
	decoder := yaml.NewDecoder(bytes.NewReader(text))

	switch err := decoder.Decode(&document); {
	case errors.Is(err, io.EOF):
		s.require(false, "", "the file is empty")
	case err != nil:
		s.check("", err)
		if m := syntaxError.FindStringSubmatch(err.Error()); m != nil {
			s.err = cli.Misusef("%s:%s: invalid YAML: %s", s.name, m[1], m[2])
		}
	default:
		s.require(errors.Is(decoder.Decode(&second), io.EOF), "", "the file must have one YAML document")
		s.decodeNode("", document.Content[0], reflect.ValueOf(into).Elem())
	}
}

func (s *source) mark(path string, node *yaml.Node) {
	s.places[path] = fmt.Sprintf("%s:%d:%d", s.name, node.Line, node.Column)
}

// maxSettings limits the number of decoded settings, so that a small file cannot expand to a huge
// one through YAML aliases.
const maxSettings = 100_000

func (s *source) decodeNode(path string, node *yaml.Node, into reflect.Value) {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	s.require(node.Tag != "!!null", path, "has no value")
	s.require(len(s.places) < maxSettings, path, "the file has too many settings")
	if s.err != nil {
		return
	}

	switch into.Kind() {
	case reflect.Pointer:
		into.Set(reflect.New(into.Type().Elem()))
		s.decodeNode(path, node, into.Elem())

	case reflect.Struct, reflect.Map:
		s.require(node.Kind == yaml.MappingNode, path, "expected a mapping of names to values")
		for i := 0; i+1 < len(node.Content) && s.err == nil; i += 2 {
			s.decodeEntry(path, node.Content[i], node.Content[i+1], into)
		}

	case reflect.Slice:
		s.require(node.Kind == yaml.SequenceNode, path, "expected a list")
		into.Set(reflect.MakeSlice(into.Type(), len(node.Content), len(node.Content)))
		for i, item := range node.Content {
			s.mark(index(path, i), item)
			s.decodeNode(index(path, i), item, into.Index(i))
		}

	default:
		s.require(node.Kind == yaml.ScalarNode, path, "expected a single value; quote it if it starts with { or [")
		s.decodeScalar(path, s.expand(path, node.Value), into)
	}
}

func (s *source) decodeEntry(parent string, key, value *yaml.Node, into reflect.Value) {
	path := strings.TrimPrefix(parent+"."+key.Value, ".")
	repeated := s.has(path)
	s.mark(path, key)
	s.require(!repeated, path, "is set twice")

	if into.Kind() == reflect.Map {
		item := reflect.New(into.Type().Elem()).Elem()
		s.decodeNode(path, value, item)
		if into.IsNil() {
			into.Set(reflect.MakeMap(into.Type()))
		}
		into.SetMapIndex(reflect.ValueOf(key.Value), item)
		return
	}

	var names []string
	for field := range into.Type().Fields() {
		names = append(names, field.Tag.Get("yaml"))
	}
	i := slices.Index(names, key.Value)
	s.require(i >= 0, path, "unknown setting; expected one of %s", strings.Join(names, ", "))
	if i >= 0 {
		s.decodeNode(path, value, into.Field(i))
	}
}

func (s *source) decodeScalar(path, text string, into reflect.Value) {
	switch target := into.Addr().Interface().(type) {
	case *string:
		*target = text

	case *bool:
		*target = text == "true"
		s.require(*target || text == "false", path, "expected true or false, got %q", text)

	case *int:
		n, err := strconv.Atoi(text)
		*target = n
		s.require(err == nil, path, "expected a whole number, got %q", text)

	case *time.Duration:
		d, err := cli.ParseDuration(text)
		*target = d
		s.check(path, err)
	}
}

var variable = regexp.MustCompile(`\$\{\w+\}`)

// expand replaces each ${NAME} in text with the value of the environment variable NAME. An unset or
// empty variable is recorded as an error in the setting at path.
func (s *source) expand(path, text string) string {
	return variable.ReplaceAllStringFunc(text, func(reference string) string {
		name := strings.Trim(reference, "${}")
		value := os.Getenv(name)
		s.require(value != "", path, "the environment variable %s is not set", name)
		return value
	})
}
