package tidy

import (
	"go/ast"
	"go/types"
)

// movesFile is the only file that may change the state of an operation's record.
const movesFile = "internal/engine/moves.go"

// findStateAssignments reports assignments to engine.Record.State in other files.
func findStateAssignments(r *Repo) {
	checker := newTypeChecker(r)
	elsewhere := func(f *File) bool { return production(f) && f.Path != movesFile }

	r.inspect(elsewhere, func(f *File, n ast.Node) {
		assignment, ok := n.(*ast.AssignStmt)
		if !ok {
			return
		}
		for _, target := range assignment.Lhs {
			field, ok := target.(*ast.SelectorExpr)
			if ok && field.Sel.Name == "State" && isRecord(checker.typeOf(f, field.X)) {
				r.reportAt(f, n.Pos(), "Record.State is assigned here; add a method to %s", movesFile)
			}
		}
	})
}

func isRecord(t types.Type) bool {
	if pointer, ok := t.(*types.Pointer); ok {
		t = pointer.Elem()
	}
	return t != nil && t.String() == rootModule+"/internal/engine.Record"
}
