package tidy

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A group that is added to scripts/test.sh would otherwise be left out of CI unnoticed.
func TestWorkflow_RunsEveryGroupOnce(t *testing.T) {
	t.Parallel()
	groups := func(file, pattern string) []string {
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

	got := groups(".github/workflows/ci.yml", `(?m)^ +groups: (\S+)$`)
	want := groups("scripts/test.sh", `(?m)^readonly ALL_GROUPS=(\S+)$`)
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("the workflow runs the groups %v, want %v", got, want)
	}
}
