package tidy

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// namesIn returns the comma-separated names in the first group of each match of pattern, sorted.
func namesIn(t *testing.T, file, pattern string) []string {
	t.Helper()
	text, err := os.ReadFile("../../../" + file)
	if err != nil {
		t.Fatal(err)
	}

	var names []string
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		names = append(names, strings.Split(match[1], ",")...)
	}
	slices.Sort(names)
	return names
}

// A group that is added to scripts/test.sh would otherwise be left out of CI unnoticed.
func TestWorkflow_RunsEveryGroupOnce(t *testing.T) {
	t.Parallel()
	got := namesIn(t, ".github/workflows/ci.yml", `(?m)^ +groups: (\S+)$`)
	want := namesIn(t, "scripts/test.sh", `(?m)^readonly ALL_GROUPS=(\S+)$`)
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("the workflow runs the groups %v, want %v", got, want)
	}
}

func TestWeeklyGroup_RunsEverySetupWithoutShortRounds(t *testing.T) {
	t.Parallel()
	got := namesIn(t, "scripts/test.sh", `(?m)^  '(\S+) +\S+ +\d+ +\S+'$`)
	want := namesIn(t, "test/faults/setups_test.go", `(?m)^\t"(\S+)": +\{"",`)
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("FAULT_SETUPS of scripts/test.sh has %v, want %v", got, want)
	}
}

// A renamed test would otherwise get the race detector again, and slow CI down unnoticed.
func TestSlowTests_NameTestsThatExist(t *testing.T) {
	t.Parallel()
	var source []byte
	repository := os.DirFS("../../..")
	for _, dirs := range []string{".", "idempotency", "internal/*", "queue/kafka", "store", "store/postgres", "test/scenarios"} {
		files, _ := fs.Glob(repository, path.Join(dirs, "*_test.go")) // the patterns are valid
		for _, file := range files {
			text, err := fs.ReadFile(repository, file)
			if err != nil {
				t.Fatal(err)
			}
			source = append(source, text...)
		}
	}

	lists := namesIn(t, "scripts/test.sh", `(?m)^slow_\w+=\(([^)]+)\)`)
	if len(lists) != 2 {
		t.Fatalf("scripts/test.sh has %d lists of slow tests, want 2", len(lists))
	}
	for name := range strings.FieldsSeq(strings.ReplaceAll(strings.Join(lists, " "), "'", "")) {
		if !regexp.MustCompile(`func Test` + name + `\(t `).Match(source) {
			t.Errorf("scripts/test.sh lists %s as slow, but no test has such a name", name)
		}
	}
}
