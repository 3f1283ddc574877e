package tidy

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestRepository_FollowsConventions(t *testing.T) {
	t.Parallel()
	root := os.DirFS(filepath.Join("..", "..", ".."))
	config, err := fs.ReadFile(root, ".golangci.yml")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(config), simulatedPath.String()) {
		t.Errorf(".golangci.yml must apply forbidigo to %s", simulatedPath)
	}

	r, err := Load(root)
	if err != nil {
		t.Fatal(err)
	}

	// Type checking from source is too slow for a short run.
	rules := slices.DeleteFunc(slices.Clone(Rules), func(rule Rule) bool {
		return testing.Short() && slices.Contains([]string{"copied-field", "sim-map-order", "record-state"}, rule.Name)
	})
	for _, p := range Check(r, rules...) {
		t.Error(p)
	}
}

// A tree is a fixture repository that violates one rule at each "file:line" in want.
type tree struct {
	rule  string
	files fstest.MapFS
	want  []string
}

func TestRules_ReportExactlyTheViolations(t *testing.T) {
	t.Parallel()
	broken := map[string]bool{}
	for name, tree := range trees(t) {
		broken[tree.rule] = broken[tree.rule] || len(tree.want) > 0
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			i := slices.IndexFunc(Rules, func(r Rule) bool { return r.Name == tree.rule })
			if i < 0 {
				t.Fatalf("there is no rule %q", tree.rule)
			}
			r, err := Load(tree.files)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, p := range Check(r, Rules[i]) {
				got = append(got, fmt.Sprintf("%s:%d", p.File, p.Line))
				if p.Message == "" || p.Rule != tree.rule {
					t.Errorf("problem without a name or a text: %v", p)
				}
			}
			slices.Sort(got)
			slices.Sort(tree.want)
			if !slices.Equal(got, tree.want) {
				t.Errorf("got\n  %s\nwant\n  %s", strings.Join(got, "\n  "), strings.Join(tree.want, "\n  "))
			}
		})
	}
	for _, rule := range Rules {
		if !broken[rule.Name] {
			t.Errorf("rule %s has no failing example in testdata", rule.Name)
		}
	}
}

// trees loads the fixtures in testdata, keyed by file name.
func trees(t *testing.T) map[string]tree {
	t.Helper()
	out := map[string]tree{}
	names, err := filepath.Glob(filepath.Join("testdata", "*.txt"))
	if err != nil || len(names) == 0 {
		t.Fatalf("no trees: %v", err)
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		base := strings.TrimSuffix(filepath.Base(name), ".txt")
		rule, _, _ := strings.Cut(base, ".")
		out[base] = parseTree(rule, string(text))
	}
	return out
}

// parseTree parses "want file:line" lines followed by files with "-- path --" headers.
func parseTree(rule, text string) tree {
	out := tree{rule: rule, files: fstest.MapFS{}}
	file := ""
	for line := range strings.Lines(text) {
		name, header := strings.CutPrefix(strings.TrimSpace(line), "-- ")
		if want, ok := strings.CutPrefix(line, "want "); ok && file == "" {
			out.want = append(out.want, strings.TrimSpace(want))
		} else if header && strings.HasSuffix(name, " --") {
			file = strings.TrimSuffix(name, " --")
			out.files[file] = &fstest.MapFile{Mode: 0o644}
		} else if file != "" {
			out.files[file].Data = append(out.files[file].Data, line...)
		}
	}
	return out
}

func TestLoad_RejectsSyntaxError(t *testing.T) {
	t.Parallel()
	if _, err := Load(fstest.MapFS{"a/a.go": {Data: []byte("package a\n\nfunc {")}}); err == nil {
		t.Error("got no error")
	}
}
