package tidy

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"strings"
)

var skipCall = regexp.MustCompile(`^\w+\.Skip(f|Now)?$`)

var skipReason = regexp.MustCompile(`services\.sh|RETRYPROOF_TEST_|apt-get|set (-\w+|[A-Z]+_[A-Z_]+)`)

// findSilentSkips reports t.Skip calls whose message does not explain how to enable the test.
// Conformance suites may skip features that a driver does not support.
func findSilentSkips(r *Repo) {
	isTest := func(f *File) bool { return f.Test && strings.Contains(f.Text, `"testing"`) }
	r.inspect(isTest, func(f *File, n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if ok && skipCall.MatchString(qualified(call.Fun)) && !skipReason.MatchString(types.ExprString(call)) {
			r.reportAt(f, call.Pos(), "use a helper from internal/testing/testservice, or explain in the message how to enable the test")
		}
	})
}

// findSleeps reports time.Sleep, time.Tick and <-time.After in test code. They are allowed
// under testing/synctest, which fakes the clock, and time.After is allowed as a select timeout.
// The sleeps of test/random are its workload: latencies, outages and the pauses of clients.
func findSleeps(r *Repo) {
	for _, f := range r.goFiles(func(f *File) bool { return f.Test || suite(f.Dir) }) {
		if f.Dir == "test/random" {
			continue
		}
		bounds := map[ast.Node]bool{} // receives that are cases of a select, and thus timeouts
		ast.Inspect(f.Go, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				if strings.HasPrefix(qualified(n.Fun), "synctest.") {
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
			if sleeps(n) && !bounds[n] {
				r.reportAt(f, n.Pos(), "this waits in real time; use a fake clock or testing/synctest")
			}
			return true
		})
	}
}

// sleeps reports whether n is time.Sleep, time.Tick or <-time.After.
func sleeps(n ast.Node) bool {
	if receive, ok := n.(*ast.UnaryExpr); ok && receive.Op == token.ARROW {
		call, ok := receive.X.(*ast.CallExpr)
		return ok && qualified(call.Fun) == "time.After"
	}
	name := qualified(n)
	return name == "time.Sleep" || name == "time.Tick"
}

var testName = regexp.MustCompile(`^Test(Main|[A-Z][A-Za-z0-9]*(_[A-Z0-9][A-Za-z0-9]*)+)$`)

// findBadTestNames reports tests that are not named TestSubject_Behaviour.
func findBadTestNames(r *Repo) {
	r.inspect(func(f *File) bool { return f.Test }, func(f *File, n ast.Node) {
		fn, ok := n.(*ast.FuncDecl)
		if !ok || fn.Recv != nil {
			return
		}

		if name := fn.Name.Name; strings.HasPrefix(name, "Test") && !testName.MatchString(name) {
			r.reportAt(f, fn.Pos(), "%s: name the test in the form TestSubject_Behaviour", name)
		}
	})
}
