package retrytest

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/unwrap"
)

const (
	updateVariable = "RETRYTEST_UPDATE"
	updateHint     = "run the test with " + updateVariable + "=1 and commit the file"

	goldenHeader = "# Samples of every version of the stored types, written by retrytest.CheckTypes.\n" +
		"# Delete a line only when no stored data of that version remains.\n"
)

// CheckTypes reports, with t.Error, each change to a type that would make stored data unreadable,
// such as a field that was renamed, removed or narrowed. It also reports an operation that is gone
// or was renamed without Operation.RenamedFrom, and a change of Config.Service.
//
// It covers the input, reply and result of every operation that is defined on client. others adds
// further types under names of your choice, such as the results of retryproof.Once and the bodies
// of events: {"order.placed": Order{}}. If the test cannot make up a valid value of a type that
// encodes itself, such as a decimal, it asks for a non-zero one in others.
//
// The golden file at path holds a sample of each version of each type, with every field set. The
// current type must decode all of them without loss. If the environment variable RETRYTEST_UPDATE
// is 1 and that check passes, the current samples are appended; nothing is ever removed. A type
// without any sample fails the test. A compatible change, such as a new field, is only logged.
func CheckTypes[Tx any](t testing.TB, client *retryproof.Client[Tx], path string, others map[string]any) {
	t.Helper()
	checkTypes(t, unwrap.Control(client), path, others)
}

// checkTypes implements [CheckTypes]. It collects the stored types by name, from others and from the
// service's operations, and checks them against the golden file at path.
func checkTypes(t testing.TB, service *control.Service, path string, others map[string]any) {
	t.Helper()
	types, examples := map[string]reflect.Type{}, map[reflect.Type]reflect.Value{}
	for name, value := range others {
		if value == nil || name == "" || strings.ContainsAny(name, "#\t\r\n") {
			t.Error(fmt.Errorf("retrytest: others[%q] needs a non-nil value, and a name without '#', tabs or line breaks", name))
			return
		}
		types[name] = reflect.TypeOf(value)
	}
	// Non-zero values also serve as examples of the types for which no valid value can be made up.
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if v := reflect.Indirect(reflect.ValueOf(others[name])); v.IsValid() && !v.IsZero() {
			examples[v.Type()] = v
		}
	}

	for _, name := range service.OperationNames() {
		for part, stored := range service.Operation(name).Types {
			types[fmt.Sprintf("operation %s/%s %s", service.Name, name, part)] = stored
		}
	}

	if len(types) == 0 {
		t.Error(errors.New("retrytest: found no stored types; define the operations on the client first"))
		return
	}
	// Every key is derived from the service's name. Listing it like a type makes a rename fail the check.
	types["service "+core.WithoutRegion(service.Name)] = reflect.TypeFor[struct{}]()

	unrecorded, err := checkGolden(path, types, examples)
	if err != nil {
		t.Error(fmt.Errorf("retrytest: %s: %w", path, err))
	} else if len(unrecorded) > 0 {
		t.Logf("retrytest: %s lacks the current version of %q; %s", path, unrecorded, updateHint)
	}
}

// checkGolden checks types against the file at path, and appends to it on request. It returns the
// names of the types whose current version the file lacks.
func checkGolden(path string, types map[string]reflect.Type, examples map[reflect.Type]reflect.Value) (unrecorded []string, err error) {
	data, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	text := strings.TrimSpace(cmp.Or(string(data), goldenHeader)) + "\n"
	recorded, err := checkSamples(text, types)
	if err != nil {
		return nil, err
	}

	var missing []string // the types without a sample of any version
	for _, name := range slices.Sorted(maps.Keys(types)) {
		if codec.CheckType(types[name]) != nil && strings.HasSuffix(name, " reply") {
			continue // the library does not store such a reply
		}
		sample, err := sampleOf(types[name], examples)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}

		isCurrent := func(line string) bool {
			data, _ := parseSample(line) // checkSamples has parsed it
			return codec.Equivalent(types[name], data, sample)
		}
		if !slices.ContainsFunc(recorded[name], isCurrent) {
			text += name + "\t" + formatSample(sample) + "\n"
			unrecorded = append(unrecorded, name)
		}
		if recorded[name] == nil {
			missing = append(missing, name)
		}
	}

	switch {
	case len(unrecorded) > 0 && os.Getenv(updateVariable) == "1":
		return nil, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644))
	case len(missing) > 0:
		return nil, hinted(fmt.Errorf("there is no sample of %q", missing), updateHint)
	}
	return unrecorded, nil
}

// checkSamples decodes each sample in the text of a golden file with its current type, and returns
// the samples by name. The error has the first problem of each type.
func checkSamples(text string, types map[string]reflect.Type) (recorded map[string][]string, err error) {
	recorded = map[string][]string{}
	failed := map[string]bool{}
	var errs []error
	var hints []string

	for i, line := range strings.Split(text, "\n") {
		// A line is a type's name, a tab and a sample. One that starts with '#' is a comment.
		name, sample, _ := strings.Cut(strings.TrimSuffix(line, "\r"), "\t")
		if name == "" || name[0] == '#' || failed[name] {
			continue
		}
		recorded[name] = append(recorded[name], sample)

		err, hint := errors.New("it is no longer defined"), "declare a new name in Operation.RenamedFrom and keep "+
			"Config.Service; delete the lines of a removed type once no stored data of it remains"
		if current, ok := types[name]; ok {
			err, hint = decodeSample(sample, current), "keep the field's JSON name and type and go on reading it; "+
				"add a new field for the new form"
		}
		if err != nil {
			failed[name] = true
			errs = append(errs, fmt.Errorf("line %d, %s: %w", i+1, name, err))
			if !slices.Contains(hints, hint) {
				hints = append(hints, hint)
			}
		}
	}

	if len(errs) > 0 {
		return nil, hinted(fmt.Errorf("stored data would become unreadable\n%w", errors.Join(errs...)), strings.Join(hints, "\nhint: "))
	}
	return recorded, nil
}

const binaryPrefix = "base64:"

// formatSample returns stored bytes as one line of text.
func formatSample(data []byte) string {
	if json.Valid(data) && strings.TrimSpace(string(data)) == string(data) && !strings.Contains(string(data), "\n") {
		return string(data)
	}
	return binaryPrefix + base64.StdEncoding.EncodeToString(data)
}

// parseSample reverses formatSample.
func parseSample(sample string) ([]byte, error) {
	if encoded, ok := strings.CutPrefix(sample, binaryPrefix); ok {
		return base64.StdEncoding.DecodeString(encoded)
	}
	return []byte(sample), nil
}

// decodeSample decodes the result of formatSample into type t, as the library would in production.
func decodeSample(sample string, t reflect.Type) error {
	data, err := parseSample(sample)
	if err != nil {
		return err
	}
	return codec.DecodeInto(data, reflect.New(t).Interface())
}
