package tidy

import (
	"path"
	"regexp"
)

var (
	moduleLine  = regexp.MustCompile(`^module\s+(\S+)`)
	requireLine = regexp.MustCompile(`^\s*require\b`)
	useLine     = regexp.MustCompile(`^\s*(?:use\s+)?(\.\S*)\s*(?://.*)?$`)
)

// findRootRequirements reports require directives in the root go.mod, which must have no
// dependencies.
func findRootRequirements(r *Repo) {
	isRoot := func(f *File) bool { return f.Path == "go.mod" }
	r.findLines(isRoot, requireLine, "move code with third-party dependencies to a separate module")
}

// findModulePaths reports modules whose path does not match their directory or that are
// missing from go.work, where they would not be tested. The bench module stays outside, so that
// the libraries it compares do not raise the versions of our dependencies.
func findModulePaths(r *Repo) {
	listed := map[string]bool{}
	work := r.file("go.work")
	if work != nil {
		for _, line := range work.Lines {
			if m := useLine.FindStringSubmatch(line); m != nil {
				listed[path.Join(m[1])] = true
			}
		}
	}
	for _, f := range r.files(func(f *File) bool { return path.Base(f.Path) == "go.mod" }) {
		want := path.Join(rootModule, f.Dir)
		for i, line := range f.Lines {
			if m := moduleLine.FindStringSubmatch(line); m != nil && m[1] != want {
				r.report(f, i+1, "the module's path should be %s", want)
			}
		}
		if work != nil && !listed[path.Join(".", f.Dir)] && f.Dir != "bench" {
			r.report(f, 1, "go.work does not list this module")
		}
	}
}
