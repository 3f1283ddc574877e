package tidy

import (
	"errors"
	"go/ast"
	"go/importer"
	"go/types"
	"path"
	"strings"
)

// typeChecker infers types on a best-effort basis. It checks this repository from source and
// loads the standard library from export data. Third-party packages are empty, so expressions
// that depend on them have an unknown type.
type typeChecker struct {
	repo     *Repo
	standard types.Importer
	packages map[string]*types.Package // checked packages by directory; nil while a check is in progress
}

func newTypeChecker(r *Repo) *typeChecker {
	return &typeChecker{
		repo:     r,
		standard: importer.ForCompiler(r.Fset, "gc", nil),
		packages: map[string]*types.Package{},
	}
}

// Import implements types.Importer. It returns an empty package for a path that it cannot load, so
// its only error is an import cycle.
func (c *typeChecker) Import(p string) (*types.Package, error) {
	if dir, ok := localDir(p); ok && len(c.sources(dir)) > 0 {
		pkg, seen := c.packages[dir]
		if seen && pkg == nil {
			return nil, errors.New("import cycle through " + p)
		}
		if !seen {
			c.packages[dir] = nil
			pkg = c.check(dir, nil)
			c.packages[dir] = pkg
		}
		return pkg, nil
	}
	if first, _, _ := strings.Cut(p, "/"); !strings.Contains(first, ".") {
		if pkg, err := c.standard.Import(p); err == nil {
			return pkg, nil
		}
	}
	empty := types.NewPackage(p, defaultName(p))
	empty.MarkComplete()
	return empty, nil
}

// infoOf returns the expression types of the package in dir.
func (c *typeChecker) infoOf(dir string) *types.Info {
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
	c.check(dir, info)
	return info
}

// check type-checks the package in dir, ignoring errors. If info is nil, it skips function bodies.
func (c *typeChecker) check(dir string, info *types.Info) *types.Package {
	conf := types.Config{
		Importer:         c,
		Error:            func(error) {}, // expected, since third-party packages are empty
		FakeImportC:      true,
		IgnoreFuncBodies: info == nil,
	}
	pkg, _ := conf.Check(path.Join(rootModule, dir), c.repo.Fset, c.sources(dir), info)
	return pkg
}

// sources returns the package's non-test files.
func (c *typeChecker) sources(dir string) []*ast.File {
	var out []*ast.File
	for _, f := range c.repo.goFiles(func(f *File) bool { return f.Dir == dir && !f.Test }) {
		if len(out) == 0 || out[0].Name.Name == f.Go.Name.Name {
			out = append(out, f.Go)
		}
	}
	return out
}
