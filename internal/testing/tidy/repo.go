package tidy

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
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
	Line    int    // line number, starting at 1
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
	Dir   string // directory that contains the file; "." for the repository root
	Text  string
	Lines []string
	// Go is the syntax tree of a Go file. It is nil for other files, and for generated ones.
	Go *ast.File
	// Test is true for _test.go files.
	Test bool
}

// Repo holds the parsed files of the repository.
type Repo struct {
	FS    fs.FS
	Fset  *token.FileSet
	Files []*File // the repository's text files

	running string // the name of the lint rule that is running
	found   []Problem
}

// Load reads all text files below the root of fsys, of all modules. Version control, dependencies,
// build results and testdata are left out. A Go file that does not parse is an error.
func Load(fsys fs.FS) (*Repo, error) {
	r := &Repo{FS: fsys, Fset: token.NewFileSet()}
	err := fs.WalkDir(fsys, ".", func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case skipped(p) && d.IsDir():
			return fs.SkipDir
		case skipped(p) || !d.Type().IsRegular():
			return nil
		}
		return r.read(p, d)
	})
	return r, err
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

// read adds the file at path p to r.Files, with its syntax tree if it is Go source that is not
// generated. It skips binary files and those above maxFileBytes.
func (r *Repo) read(p string, d fs.DirEntry) error {
	if info, err := d.Info(); err != nil || info.Size() > maxFileBytes {
		return err
	}
	text, err := fs.ReadFile(r.FS, p)
	if err != nil || bytes.IndexByte(text, 0) >= 0 { // not text
		return err
	}

	f := &File{Path: p, Dir: path.Dir(p), Text: string(text), Test: strings.HasSuffix(p, "_test.go")}
	f.Lines = strings.Split(f.Text, "\n")
	r.Files = append(r.Files, f)
	if path.Ext(p) != ".go" {
		return nil
	}

	tree, err := parser.ParseFile(r.Fset, p, text, parser.ParseComments|parser.SkipObjectResolution)
	if err == nil && !ast.IsGenerated(tree) {
		f.Go = tree
	}
	return err
}

// at selects the file with the given path.
func at(p string) func(*File) bool {
	return func(f *File) bool { return f.Path == p }
}

// files returns the text files for which keep returns true.
func (r *Repo) files(keep func(*File) bool) []*File {
	return slices.DeleteFunc(slices.Clone(r.Files), func(f *File) bool { return !keep(f) })
}

// goFiles returns the Go files for which keep returns true, except generated ones.
func (r *Repo) goFiles(keep func(*File) bool) []*File {
	return r.files(func(f *File) bool { return f.Go != nil && keep(f) })
}

func (r *Repo) line(pos token.Pos) int { return r.Fset.PositionFor(pos, false).Line }

// report records a violation of the running lint rule at the given line of f.
func (r *Repo) report(f *File, line int, format string, args ...any) {
	r.found = append(r.found, Problem{f.Path, line, r.running, fmt.Sprintf(format, args...)})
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

// qualified returns a name such as "time.Now" if n is one, and otherwise "". It does not resolve
// renamed imports.
func qualified(n ast.Node) string {
	if sel, ok := n.(*ast.SelectorExpr); ok {
		return types.ExprString(sel)
	}
	return ""
}
