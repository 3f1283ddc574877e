package tidy

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
)

// findGoStatements reports go statements in code that runs in the deterministic simulator, which
// cannot schedule goroutines.
func findGoStatements(r *Repo) {
	r.inspect(simulatedCode, func(f *File, n ast.Node) {
		if g, ok := n.(*ast.GoStmt); ok {
			r.reportAt(f, g.Pos(), "the deterministic simulator cannot schedule a go statement; "+
				"move the work to a RunOnce method, which it can call step by step")
		}
	})
}

// findChannels reports channels in code that runs in the deterministic simulator. A select picks a
// ready case at random, and a blocked receive never yields to the simulator.
func findChannels(r *Repo) {
	r.inspect(simulatedCode, func(f *File, n ast.Node) {
		switch n := n.(type) {
		case *ast.SelectStmt:
			r.reportAt(f, n.Pos(), "select statement")
		case *ast.ChanType:
			r.reportAt(f, n.Pos(), "channel type")
		case *ast.SendStmt:
			r.reportAt(f, n.Pos(), "channel send")
		case *ast.UnaryExpr:
			if n.Op == token.ARROW {
				r.reportAt(f, n.Pos(), "channel receive")
			}
		}
	})
}

var orderComment = regexp.MustCompile(`//\s*order: \S`)

// findMapOrder reports map iteration in code that runs in the deterministic simulator. Use
// slices.Sorted(maps.Keys(m)), or explain why order is irrelevant with "// order: <reason>" on that
// line or the one above. Values of unknown type are treated as maps.
func findMapOrder(r *Repo) {
	infos := map[string]*types.Info{}
	for _, f := range r.goFiles(simulatedCode) {
		if infos[f.Dir] == nil {
			infos[f.Dir] = r.types.infoOf(f.Dir)
		}
		names := imports(f.Go)
		sorted := map[ast.Node]bool{} // arguments of slices.Sorted
		for n := range ast.Preorder(f.Go) {
			what := ""
			switch n := n.(type) {
			case *ast.RangeStmt:
				what = unordered(infos[f.Dir].TypeOf(n.X))
			case *ast.CallExpr:
				p, name := selected(n.Fun, names)
				if p == "slices" && strings.HasPrefix(name, "Sorted") && len(n.Args) > 0 {
					sorted[n.Args[0]] = true
				}
				if p == "maps" && slices.Contains([]string{"All", "Keys", "Values"}, name) && !sorted[n] {
					what = "maps." + name + " outside slices.Sorted"
				}
			}
			if what != "" && !f.hasOrderComment(r.line(n.Pos())) {
				r.reportAt(f, n.Pos(), `%s: sort first, or add "// order: <reason>"`, what)
			}
		}
	}
}

// unordered returns the reason ranging over t may be nondeterministic, or "".
func unordered(t types.Type) string {
	if t == nil {
		return "range over a value of unknown type, which may be a map"
	}
	if _, ok := t.(*types.TypeParam); ok {
		return "range over a type parameter, which may be a map"
	}
	switch u := t.Underlying().(type) {
	case *types.Map:
		return "range over a map"
	case *types.Chan:
		return "range over a channel"
	case *types.Basic:
		if u.Kind() == types.Invalid {
			return "range over a value of unknown type, which may be a map"
		}
	}
	return ""
}

// hasOrderComment reports whether the given line, or the one above, has an "order: <reason>"
// comment that explains why iteration order is irrelevant.
func (f *File) hasOrderComment(line int) bool {
	return slices.ContainsFunc(f.Lines[max(line-2, 0):line], orderComment.MatchString)
}
