package tidy

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
)

// findUncopiedFields reports a field of a public struct that is not copied to its counterpart, and so
// would compile but have no effect. If a function builds a counterpart, and reads one exported field
// of a public struct, it must read them all. To leave a field out on purpose, assign it to the blank
// identifier, and give the reason.
//
// A conversion such as client.OutboxConfig(c) needs no rule, because the compiler compares the fields.
func findUncopiedFields(r *Repo) {
	checker := newTypeChecker(r)
	public := func(f *File) bool { return production(f) && !strings.Contains(f.Path, "internal/") }

	r.inspect(public, func(f *File, n ast.Node) {
		function, ok := n.(*ast.FuncDecl)
		if !ok || !buildsCounterpart(checker, f, function) {
			return
		}

		for source, read := range fieldsRead(checker, f, function) {
			for field := range source.Underlying().(*types.Struct).Fields() {
				if field.Exported() && !read[field.Name()] {
					r.reportAt(f, n.Pos(), "%s.%s is not copied", source.Obj().Name(), field.Name())
				}
			}
		}
	})
}

// buildsCounterpart reports whether function builds a struct of package client. In package saga, the
// counterpart of a parameter is the root package's struct of the same name.
func buildsCounterpart(checker *typeChecker, f *File, function *ast.FuncDecl) bool {
	for n := range ast.Preorder(function) {
		literal, ok := n.(*ast.CompositeLit)
		if !ok || literal.Type == nil {
			continue
		}
		pkg, name, _ := strings.Cut(typeName(literal.Type), ".")

		switch pkg {
		case "client": // which could also be idempotency/client
			built := namedStruct(checker.typeOf(f, literal))
			if built != nil && built.Obj().Pkg().Path() == rootModule+"/internal/client" {
				return true
			}
		case "retryproof":
			sameName := func(parameter *ast.Field) bool { return typeName(parameter.Type) == name }
			if f.Dir == "saga" && slices.ContainsFunc(function.Type.Params.List, sameName) {
				return true
			}
		}
	}
	return false
}

// typeName returns a type as it is written, without a pointer or type arguments.
func typeName(x ast.Expr) string {
	name, _, _ := strings.Cut(types.ExprString(x), "[")
	return strings.TrimPrefix(name, "*")
}

// fieldsRead returns the exported fields that function reads, for each public struct of its package.
func fieldsRead(checker *typeChecker, f *File, function *ast.FuncDecl) map[*types.Named]map[string]bool {
	read := map[*types.Named]map[string]bool{}
	for n := range ast.Preorder(function) {
		selector, ok := n.(*ast.SelectorExpr)
		if !ok || !selector.Sel.IsExported() {
			continue
		}
		source := namedStruct(checker.typeOf(f, selector.X))
		if source == nil || !source.Obj().Exported() || source.Obj().Pkg() != checker.check(f.Dir) {
			continue
		}
		if strings.HasSuffix(source.Obj().Name(), "Error") {
			continue // an error's other fields arrive through its message
		}

		if read[source] == nil {
			read[source] = map[string]bool{}
		}
		read[source][selector.Sel.Name] = true
	}
	return read
}

// namedStruct returns the declared struct type that t is or points to, or nil.
func namedStruct(t types.Type) *types.Named {
	if pointer, ok := t.(*types.Pointer); ok {
		t = pointer.Elem()
	}
	named, ok := t.(*types.Named)
	if !ok {
		return nil
	}
	if _, ok := named.Underlying().(*types.Struct); !ok {
		return nil
	}
	return named.Origin()
}
