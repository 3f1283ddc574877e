package tidy

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

var requireLine = regexp.MustCompile(`^\s*require\b`)

// findRootRequirements reports require directives in the root go.mod, which must have no
// dependencies.
func findRootRequirements(r *Repo) {
	r.findLines(at("go.mod"), requireLine, "move code with third-party dependencies to a separate module")
}

// findModulePaths reports modules whose path does not match their directory or that are
// missing from go.work, where they would not be tested. The modules bench and examples/engines stay
// outside, so that their libraries do not raise the versions of our dependencies.
func findModulePaths(r *Repo) {
	work, _ := fs.ReadFile(r.FS, "go.work") // without it, every module is reported
	listed := strings.Fields(string(work))
	for _, f := range r.files(func(f *File) bool { return path.Base(f.Path) == "go.mod" }) {
		if want := "module " + path.Join(rootModule, f.Dir); !slices.Contains(f.Lines, want) {
			r.report(f, 1, "the line %q is missing", want)
		}
		exempt := f.Dir == "." || f.Dir == "bench" || f.Dir == "examples/engines"
		if !exempt && !slices.Contains(listed, "./"+f.Dir) {
			r.report(f, 1, "go.work does not list this module")
		}
	}
}
