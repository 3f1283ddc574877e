package tidy

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"strings"
)

var skipCall = regexp.MustCompile(`^\w+\.Skip(f|Now)?$`)

var skipReason = regexp.MustCompile(`services\.sh|RETRYPROOF_TEST_|apt-get`)

// findSilentSkips reports tests that skip without saying how to get what they
// need. Missing services are the business of the package skipPlace.
func findSilentSkips(r *Repo) {
	r.inspect(func(f *File) bool { return f.Dir != skipPlace && imports(f.Go)["testing"] != "" }, func(f *File, n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if ok && skipCall.MatchString(types.ExprString(call.Fun)) && !skipReason.MatchString(literals(call)) {
			r.reportAt(f, call.Pos(), "use %s, or say how to get what is missing", skipPlace)
		}
	})
}

// literals joins the string literals inside an expression.
func literals(n ast.Node) string {
	var b strings.Builder
	for n := range ast.Preorder(n) {
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			b.WriteString(lit.Value)
		}
	}
	return b.String()
}

// findSleeps reports time.Sleep, time.Tick and a wait for time.After in tests and
// suites, except inside a call of testing/synctest, where they are on a fake clock.
// A case of a select may wait for time.After: it bounds a wait for something else.
func findSleeps(r *Repo) {
	for _, f := range r.goFiles(func(f *File) bool { return f.Test || suite(f.Dir) }) {
		names := imports(f.Go)
		bounds := map[ast.Node]bool{} // receives of a select
		ast.Inspect(f.Go, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				if p, _ := selected(n.Fun, names); p == "testing/synctest" {
					return false
				}
			case *ast.CommClause:
				switch receive := n.Comm.(type) {
				case *ast.ExprStmt:
					bounds[receive.X] = true
				case *ast.AssignStmt:
					bounds[receive.Rhs[0]] = true
				}
			}
			if what := sleep(n, names); what != "" && !bounds[n] {
				r.reportAt(f, n.Pos(), "%s: use a fake clock or testing/synctest", what)
			}
			return true
		})
	}
}

// sleep names what makes a test wait for the machine's clock, or "".
func sleep(n ast.Node, names map[string]string) string {
	if receive, ok := n.(*ast.UnaryExpr); ok && receive.Op == token.ARROW {
		if call, ok := receive.X.(*ast.CallExpr); ok {
			if p, name := selected(call.Fun, names); p == "time" && name == "After" {
				return "<-time.After"
			}
		}
	}
	if p, name := selected(n, names); p == "time" && (name == "Sleep" || name == "Tick") {
		return "time." + name
	}
	return ""
}

const casesFile = "docs/CASES.md"

var (
	caseRow     = regexp.MustCompile(`^\|\s*(\d+)\s*\|\s*([^|]*?)\s*\|`)
	caseComment = regexp.MustCompile(`//.*?\bcases? (\d+(?:(?:, | and )\d+)*)`)
	number      = regexp.MustCompile(`\d+`)
)

// findUntestedCases reports rows "| N | built |" of docs/CASES.md that no test
// names in a comment "// case N", and such comments that name no row.
func findUntestedCases(r *Repo) {
	table := r.file(casesFile)
	if table == nil {
		return
	}
	rows, tested := map[string]bool{}, map[string]bool{}
	for _, line := range table.Lines {
		if m := caseRow.FindStringSubmatch(line); m != nil {
			rows[m[1]] = true
		}
	}
	for _, f := range r.files(testSource) {
		for i, line := range f.Lines {
			m := caseComment.FindStringSubmatch(line) // "case 3", or "cases 3, 4 and 5"
			if m == nil {
				continue
			}
			for _, n := range number.FindAllString(m[1], -1) {
				tested[n] = true
				if !rows[n] {
					r.report(f, i+1, "case %s is not a row of %s", n, casesFile)
				}
			}
		}
	}
	for i, line := range table.Lines {
		if m := caseRow.FindStringSubmatch(line); m != nil && m[2] == "built" && !tested[m[1]] {
			r.report(table, i+1, `no test has the comment "// case %s"`, m[1])
		}
	}
}

// testSource reports whether a file holds tests, in Go or in JavaScript.
func testSource(f *File) bool {
	switch path.Ext(f.Path) {
	case ".go":
		return f.Test || suite(f.Dir)
	case ".js", ".mjs":
		return strings.Contains(path.Base(f.Path), ".test.")
	}
	return false
}
