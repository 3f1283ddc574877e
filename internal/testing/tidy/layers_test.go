package tidy

import (
	"go/ast"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

// layers lists the top-level directories that are built on the library, lowest first.
var layers = []string{"patterns", "payments", "sim", "cmd", "examples", "bench", "test"}

// layerOf returns the position of a directory in layers, or -1 for the library.
func layerOf(dir string) int {
	top, _, _ := strings.Cut(dir, "/")
	return slices.Index(layers, top)
}

func loadRepository(t *testing.T) *Repo {
	t.Helper()
	r, err := Load(os.DirFS("../../.."))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// Tests count too, because their imports become requirements of the module.
func TestRepository_ImportsPointOneWay(t *testing.T) {
	t.Parallel()
	for _, f := range loadRepository(t).Files {
		var used []string
		if f.Go != nil {
			for _, spec := range f.Go.Imports {
				used = append(used, strings.Trim(spec.Path.Value, `"`))
			}
		} else if path.Base(f.Path) == "go.mod" {
			used = strings.Fields(f.Text)
		}

		for _, name := range used {
			if dir, ok := localDir(name); ok && layerOf(dir) > layerOf(f.Dir) {
				t.Errorf("%s depends on %s, which is built on it", f.Path, dir)
			}
		}
	}
}

// go doc shows neither the fields nor the methods of an alias.
func TestRepository_PublicTypesAreNotAliases(t *testing.T) {
	t.Parallel()
	for _, f := range loadRepository(t).Files {
		if f.Go == nil || f.Test || ast.IsGenerated(f.Go) || strings.Contains(f.Path, "internal/") {
			continue
		}
		for node := range ast.Preorder(f.Go) {
			if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.IsExported() && spec.Assign.IsValid() {
				t.Errorf("%s: %s is an alias", f.Path, spec.Name)
			}
		}
	}
}
