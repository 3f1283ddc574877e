package tidy

import (
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"strings"
)

// findLines reports each line that matches pattern in the files selected by keep.
func (r *Repo) findLines(keep func(*File) bool, pattern *regexp.Regexp, hint string) {
	for _, f := range r.files(keep) {
		for i, line := range f.Lines {
			if m := pattern.FindString(line); m != "" {
				r.report(f, i+1, "%q: %s", strings.TrimSpace(m), hint)
			}
		}
	}
}

// lockFile reports whether f is a dependency lock file, such as go.sum. Its checksums could match a
// lint rule's pattern by chance.
func lockFile(f *File) bool {
	base := path.Base(f.Path)
	return base == "go.sum" || base == "go.work.sum" || base == "package-lock.json"
}

var (
	machineDir  = regexp.MustCompile(`/(?:work|home|root|Users)/`)
	machinePath = regexp.MustCompile(`(?:^|[^\w.~-])` + machineDir.String())
)

// findMachinePaths reports absolute paths that exist only on a developer's machine, such as those
// in a home directory.
func findMachinePaths(r *Repo) {
	// machineDir begins with a literal, so it rules out a file much faster than machinePath.
	suspect := func(f *File) bool { return !lockFile(f) && machineDir.MatchString(f.Text) }
	r.findLines(suspect, machinePath, "this path exists on one machine only; use a relative path")
}

var sqlClock = regexp.MustCompile(`(?i)` + strings.Join([]string{
	`\bnow\s*\(`,
	`\b(?:current_timestamp|current_time|current_date|localtimestamp|localtime)\b`,
	`\b(?:clock|statement|transaction)_timestamp\s*\(`,
	`\btimeofday\s*\(`,
	`\bgen_random_(?:uuid|bytes)\s*\(`,
	`\buuid(?:v4|v7|_generate_v\w*)\s*\(`,
	`\brandom\s*\(`,
	`\brandomblob\s*\(`,
	`\b(?:date|time|datetime|julianday|unixepoch)\s*\(\s*(?:'now'|\))`,
	`\bstrftime\s*\([^)]*'now'`,
}, "|"))

// findSQLClocks reports SQL that reads the clock or generates random values, such as now(). It
// searches all .sql files and the string literals of Go files in the store directory tree.
func findSQLClocks(r *Repo) {
	const hint = "SQL must not read the clock or generate random values; pass the value as a query argument"
	isSQL := func(f *File) bool { return path.Ext(f.Path) == ".sql" }
	r.findLines(isSQL, sqlClock, hint)

	isStore := func(f *File) bool { return production(f) && strings.HasPrefix(f.Path, "store/") }
	r.inspect(isStore, func(f *File, n ast.Node) {
		lit, ok := n.(*ast.BasicLit)
		if !ok || lit.Kind != token.STRING {
			return
		}
		for _, at := range sqlClock.FindAllStringIndex(lit.Value, -1) {
			r.report(f, r.line(lit.Pos())+strings.Count(lit.Value[:at[0]], "\n"), "%q: %s", lit.Value[at[0]:at[1]], hint)
		}
	})
}
