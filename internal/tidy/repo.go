package tidy

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// rootModule is the import path of the repository's root; the path of every other
// module and package is this one plus its directory.
const rootModule = "github.com/retryproof/retryproof"

// maxFileBytes is the size of the largest file that the lint rules read; larger ones are ignored.
const maxFileBytes = 4 << 20

// A Problem is one violation of a lint rule.
type Problem struct {
	File    string // slash-separated file path, relative to the repository root
	Line    int    // line number, starting at 1; 0 means the whole file
	Rule    string
	Message string
}

// String returns "file:line: rule: message".
func (p Problem) String() string {
	return fmt.Sprintf("%s:%d: %s: %s", p.File, p.Line, p.Rule, p.Message)
}

// File is one text file of the repository.
type File struct {
	Path  string // slash-separated file path, relative to the repository root
	Dir   string // directory that contains the file; "" for the repository root
	Text  string
	Lines []string
	// Go is the syntax tree of a Go file. It is nil for other files, and for Go files that are
	// generated or do not parse.
	Go *ast.File
	// Test is true for _test.go files.
	Test bool
}

// Repo holds the parsed files of the repository.
type Repo struct {
	FS    fs.FS
	Fset  *token.FileSet
	Files []*File // the repository's text files, sorted by path

	broken []Problem // one problem for each Go file that does not parse
	found  []Problem // violations reported so far by the lint rule that is running
	types  *typeChecker
}

// Load reads all text files below the root of fsys, of all modules. Version
// control, dependencies, build results and testdata are left out.
func Load(fsys fs.FS) (*Repo, error) {
	r := &Repo{FS: fsys, Fset: token.NewFileSet()}
	err := fs.WalkDir(fsys, ".", func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		switch {
		case skipped(p) && d.IsDir():
			return fs.SkipDir
		case skipped(p) || d.IsDir():
			return nil
		}
		return r.read(p, d)
	})
	if err != nil {
		return nil, fmt.Errorf("read the repository: %w", err)
	}
	slices.SortFunc(r.Files, func(a, b *File) int { return cmp.Compare(a.Path, b.Path) })
	r.types = newTypeChecker(r)
	return r, nil
}

// skipped reports whether the file or directory at path p is exempt from linting, as .git,
// node_modules and testdata are. Files can match too, because .git is a file in a Git worktree.
func skipped(p string) bool {
	switch path.Base(p) {
	case ".git", "node_modules", "testdata", ".retryproof":
		return true
	}
	return p == "bin" || p == "payments/flink/target"
}

func (r *Repo) read(p string, d fs.DirEntry) error {
	info, err := d.Info()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || info.Size() > maxFileBytes {
		return nil
	}
	text, err := fs.ReadFile(r.FS, p)
	if err != nil {
		return err
	}
	if bytes.IndexByte(text, 0) >= 0 {
		return nil // not text
	}
	f := &File{Path: p, Dir: path.Dir(p), Text: string(text), Test: strings.HasSuffix(p, "_test.go")}
	if f.Dir == "." {
		f.Dir = ""
	}
	f.Lines = strings.Split(strings.TrimSuffix(f.Text, "\n"), "\n")
	r.Files = append(r.Files, f)
	if path.Ext(p) != ".go" {
		return nil
	}
	tree, err := parser.ParseFile(r.Fset, p, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		r.broken = append(r.broken, Problem{File: p, Line: 1, Message: err.Error()})
		return nil //nolint:nilerr // the rule "parse" reports it
	}
	if !ast.IsGenerated(tree) {
		f.Go = tree
	}
	return nil
}

// files returns the text files for which keep returns true.
func (r *Repo) files(keep func(*File) bool) []*File {
	return slices.DeleteFunc(slices.Clone(r.Files), func(f *File) bool { return !keep(f) })
}

// goFiles returns the Go files for which keep returns true, except those that are generated or have
// syntax errors.
func (r *Repo) goFiles(keep func(*File) bool) []*File {
	return r.files(func(f *File) bool { return f.Go != nil && keep(f) })
}

// file returns the text file with the given path, nil if there is none.
func (r *Repo) file(p string) *File {
	i, found := slices.BinarySearchFunc(r.Files, p, func(f *File, p string) int { return cmp.Compare(f.Path, p) })
	if !found {
		return nil
	}
	return r.Files[i]
}

func (r *Repo) line(pos token.Pos) int { return r.Fset.PositionFor(pos, false).Line }

// report records a violation of the running lint rule at the given line of f. [Check] adds the
// rule's name later.
func (r *Repo) report(f *File, line int, format string, args ...any) {
	r.found = append(r.found, Problem{File: f.Path, Line: line, Message: fmt.Sprintf(format, args...)})
}

// reportAt is like report but takes a position in a Go file.
func (r *Repo) reportAt(f *File, pos token.Pos, format string, args ...any) {
	r.report(f, r.line(pos), format, args...)
}

// inspect calls visit for every syntax node of the Go files for which keep returns true.
func (r *Repo) inspect(keep func(*File) bool, visit func(*File, ast.Node)) {
	for _, f := range r.goFiles(keep) {
		for n := range ast.Preorder(f.Go) {
			visit(f, n)
		}
	}
}

func importPath(spec *ast.ImportSpec) string { return strings.Trim(spec.Path.Value, "`\"") }

// imports maps a file's local package names to import paths.
func imports(f *ast.File) map[string]string {
	out := map[string]string{}
	for _, spec := range f.Imports {
		p := importPath(spec)
		if spec.Name != nil {
			out[spec.Name.Name] = p
			continue
		}
		out[defaultName(p)] = p
	}
	return out
}

// defaultName guesses a package's name from its path: the last element that is
// not a major version.
func defaultName(p string) string {
	base := path.Base(p)
	if len(base) > 1 && base[0] == 'v' && strings.Trim(base[1:], "0123456789") == "" {
		base = path.Base(path.Dir(p))
	}
	return base
}

// selected returns the import path and identifier of a package-qualified name such as time.Now, or
// empty strings if n is anything else. names maps the file's package names to import paths.
func selected(n ast.Node, names map[string]string) (importPath, name string) {
	sel, ok := n.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	x, ok := sel.X.(*ast.Ident)
	if !ok || names[x.Name] == "" {
		return "", ""
	}
	return names[x.Name], sel.Sel.Name
}
