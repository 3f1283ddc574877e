// Package checkconfig reads the YAML or JSON input of the check config command.
package checkconfig

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/spelling"
	"github.com/retryproof/retryproof/patterns/check"
	"github.com/retryproof/retryproof/patterns/deadline"
)

const (
	// MaxFile is the size limit of a configuration file in bytes.
	MaxFile = 1 << 20

	maxErrors = 100
)

// Parse decodes a configuration and reports up to 100 invalid fields with their positions. Zero,
// empty and null values are errors, because they would silently select a default.
func Parse(file []byte) (check.Config, error) {
	if len(file) > MaxFile {
		return check.Config{}, fmt.Errorf("the configuration file is larger than the limit of %d bytes", MaxFile)
	}

	var document yaml.Node
	decoder := yaml.NewDecoder(bytes.NewReader(file))
	if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
		return check.Config{}, errors.New("the configuration file is empty")
	} else if err != nil {
		return check.Config{}, err
	}

	if err := decoder.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return check.Config{}, errors.New("unexpected content after the first YAML or JSON document")
	}

	var config check.Config
	if errs := bind(document.Content[0], "", "", reflect.ValueOf(&config).Elem()); len(errs) > 0 {
		return check.Config{}, errors.Join(errs[:min(len(errs), maxErrors)]...)
	}

	return config, nil
}

// bind validates a YAML node, stores its value in field and returns every problem found. path names
// the setting in errors. For a string, enum lists the allowed values, separated by commas.
func bind(node *yaml.Node, path, enum string, field reflect.Value) []error {
	if node.Alias != nil {
		node = node.Alias
	}

	var want string
	switch target := field.Addr().Interface().(type) {
	case *time.Duration:
		var err error
		if node.Value == "forever" {
			*target = deadline.Forever
		} else if *target, err = cli.ParseDuration(node.Value); err != nil {
			want = "a duration such as 20ms, 5s, 24h, 30d or forever"
		} else if *target <= 0 {
			want = "positive; omit the setting to use its default duration"
		}

	case *float64:
		if node.Decode(target) != nil || !(*target > 0) || math.IsInf(*target, 1) {
			want = "a number above 0"
		}

	case *string:
		if *target = node.Value; !slices.Contains(strings.Split(enum, ","), *target) {
			want = "one of " + strings.ReplaceAll(enum, ",", ", ")
		}

	default:
		if node.Kind == yaml.MappingNode {
			return bindSection(node, path, field)
		}
		want = "an object"
	}

	if want == "" {
		return nil
	}

	return []error{errorAt(node, path+" must be "+want)}
}

func bindSection(node *yaml.Node, path string, section reflect.Value) (errs []error) {
	if section.Kind() == reflect.Pointer {
		section.Set(reflect.New(section.Type().Elem()))
		section = section.Elem()
	}
	if path != "" {
		path += "."
	}

	names, seen := fieldNames(section.Type()), map[string]bool{}
	for pair := range slices.Chunk(node.Content, 2) {
		key, name := pair[0], pair[0].Value

		switch i := slices.Index(names, name); {
		case len(errs) >= maxErrors:
			return errs
		case i < 0:
			errs = append(errs, errorAt(key, path+name+" is an unknown setting; "+suggest(path, name, names)))
		case seen[name]:
			errs = append(errs, errorAt(key, path+name+" is set twice"))
		default:
			enum := section.Type().Field(i).Tag.Get("enum")
			errs = append(errs, bind(pair[1], path+name, enum, section.Field(i))...)
		}

		seen[name] = true
	}

	return errs
}

func errorAt(node *yaml.Node, problem string) error {
	return fmt.Errorf("line %d, column %d: %s", node.Line, node.Column, strings.TrimSpace(problem))
}

func fieldNames(section reflect.Type) (names []string) {
	if section.Kind() == reflect.Pointer {
		section = section.Elem()
	}
	for field := range section.Fields() {
		names = append(names, field.Tag.Get("json"))
	}

	return names
}

// suggest returns a hint for an unknown field: the closest name in its section, the same name in
// another section, or the list of allowed names.
func suggest(path, name string, allowed []string) string {
	name = name[:min(len(name), 64)] // bounds the cost of the comparison
	nearest := slices.MinFunc(allowed, func(a, b string) int {
		return spelling.Distance(name, a) - spelling.Distance(name, b)
	})
	if spelling.Distance(name, nearest) <= 1+len(nearest)/4 {
		return "did you mean the setting " + path + nearest + "?"
	}

	for section := range reflect.TypeFor[check.Config]().Fields() {
		if slices.Contains(fieldNames(section.Type), name) {
			return "did you mean the setting " + section.Tag.Get("json") + "." + name + "?"
		}
	}

	return "settings allowed here: " + strings.Join(allowed, ", ")
}
