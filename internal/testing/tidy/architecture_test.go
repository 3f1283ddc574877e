package tidy

import (
	"io/fs"
	"os"
	"path"
	"slices"
	"testing"
)

func TestArchitecture_ListsEveryInternalPackage(t *testing.T) {
	t.Parallel()
	files, _ := fs.Glob(os.DirFS("../../../internal"), "*/*.go") // the pattern is valid

	want := []string{"testing"} // one row stands for all packages in that directory
	for _, file := range files {
		want = append(want, path.Dir(file))
	}
	slices.Sort(want)
	want = slices.Compact(want)

	got := namesIn(t, "docs/ARCHITECTURE.md", `(?m)^\|[^|]*\| \[(\w+)\]\(\.\./internal/\w+\) \| \S.* \|$`)
	if !slices.Equal(got, want) {
		t.Errorf("the table of layers in docs/ARCHITECTURE.md has\n%v, want\n%v", got, want)
	}
}
