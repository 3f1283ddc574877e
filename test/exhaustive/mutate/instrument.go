package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A program is the engine with every mutant compiled in; see testdata/switch.go.txt.
type program struct {
	names   []string          // by the mutant's number
	sources map[string][]byte // by path
}

func instrument(paths []string) (*program, error) {
	p := &program{sources: map[string][]byte{}}
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		f := &file{program: p, name: filepath.Base(path), source: string(source), set: token.NewFileSet()}
		tree, err := parser.ParseFile(f.set, path, source, 0)
		if err != nil {
			return nil, err
		}

		for _, declaration := range tree.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok {
				f.rewrite(function)
			}
		}
		p.sources[path] = []byte(f.changed.String() + f.source[f.copied:])
	}
	return p, nil
}

// A file is rewritten from its beginning to its end.
type file struct {
	*program
	name, source string
	set          *token.FileSet

	function string
	tested   []ast.Expr // the conditions of the if and switch statements so far
	changed  strings.Builder
	copied   int // how much of source that covers
}

func (f *file) text(n ast.Node) string {
	return f.source[f.set.Position(n.Pos()).Offset:f.set.Position(n.End()).Offset]
}

func (f *file) insert(at token.Pos, text string) {
	offset := f.set.Position(at).Offset
	f.changed.WriteString(f.source[f.copied:offset] + text)
	f.copied = offset
}

func (f *file) replace(n ast.Node, text string) {
	f.insert(n.Pos(), text)
	f.copied = f.set.Position(n.End()).Offset
}

// rewrite adds the mutants of a function. If that has a record, its body becomes a closure, so that the
// switch can run it again on a copy.
func (f *file) rewrite(function *ast.FuncDecl) {
	f.function = function.Name.Name
	if !strings.Contains(f.text(function.Type), "rec *Record") {
		ast.Inspect(function.Body, f.visit)
		return
	}

	opening := "mutantProcedure(rec, func(rec *Record) {"
	if results := function.Type.Results; results != nil {
		opening = fmt.Sprintf("return mutantFunction(rec, func(rec *Record) %s {", f.text(results))
	}
	for _, field := range function.Type.Params.List {
		for _, name := range field.Names {
			if name.Name != "rec" { // the body may assign to it
				opening += fmt.Sprintf("%[1]s := %[1]s; _ = %[1]s;", name.Name)
			}
		}
	}

	f.insert(function.Body.Lbrace+1, opening)
	ast.Inspect(function.Body, f.visit)
	f.insert(function.Body.Rbrace, "})")
}

// add returns the number of a new mutant. Its name has no line number, so that it outlasts other changes.
func (f *file) add(n ast.Node, effect string) int {
	base := fmt.Sprintf("%s %s: %s %s", f.name, f.function, strings.Join(strings.Fields(f.text(n)), " "), effect)
	name := base
	for i := 2; slices.Contains(f.names, name); i++ {
		name = fmt.Sprintf("%s (%d)", base, i)
	}
	f.names = append(f.names, name)
	return len(f.names) - 1
}

// counting matches the statements that change a record's count of calls, or the limit of that count.
var counting = regexp.MustCompile(`^rec\.(\w+(\+\+|--)|(count|withdraw|grant|revoke|Restrict)\w*\(.*)$`)

func (f *file) visit(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.IfStmt:
		f.tested = append(f.tested, n.Cond)
	case *ast.SwitchStmt:
		f.tested = append(f.tested, conditionsOf(n)...)

	case *ast.IncDecStmt, *ast.ExprStmt:
		if counting.MatchString(f.text(n)) {
			f.replace(n, fmt.Sprintf("if mutantRuns(%d) { %s }", f.add(n, "is dropped"), f.text(n)))
			return false
		}

	case ast.Expr:
		tested := slices.Contains(f.tested, n)
		if tested || isLogical(n) || f.comparesCount(n) {
			f.condition(n, tested)
			return false
		}
	}
	return true
}

func conditionsOf(s *ast.SwitchStmt) []ast.Expr {
	if s.Tag != nil {
		return nil
	}
	var conditions []ast.Expr
	for _, clause := range s.Body.List {
		conditions = append(conditions, clause.(*ast.CaseClause).List...)
	}
	return conditions
}

func isLogical(e ast.Expr) bool {
	binary, ok := e.(*ast.BinaryExpr)
	return ok && (binary.Op == token.LAND || binary.Op == token.LOR)
}

var countComparison = regexp.MustCompile(`^rec\.(Calls|SearchGrants) (<|>=) `)

func (f *file) comparesCount(e ast.Expr) bool {
	return !isLogical(e) && countComparison.MatchString(f.text(e))
}

// condition adds the mutants of a whole condition. If an if or a case tests it, one of them disables that.
func (f *file) condition(e ast.Expr, tested bool) {
	first := len(f.names)
	var text string
	if tested {
		text = f.constant(e, false)
	} else {
		text = f.operands(e)
	}
	f.replace(e, fmt.Sprintf("mutantCondition(%d, %d, func(mutant int) bool { return %s })", first, len(f.names), text))
}

// constant returns e with a mutant that gives it the value, and with the mutants of its operands.
func (f *file) constant(e ast.Expr, value bool) string {
	number := f.add(e, fmt.Sprint("is ", value))
	if value {
		return fmt.Sprintf("(mutant == %d || %s)", number, f.operands(e))
	}
	return fmt.Sprintf("(mutant != %d && %s)", number, f.operands(e))
}

// operands returns e with a mutant that drops each operand of && and ||, and one that lowers each count
// that it compares.
func (f *file) operands(e ast.Expr) string {
	e = ast.Unparen(e)
	binary, _ := e.(*ast.BinaryExpr)
	if f.comparesCount(e) {
		number := f.add(e, "is off by one")
		return fmt.Sprintf("(mutantCount(mutant == %d, %s) %s %s)", number, f.text(binary.X), binary.Op, f.text(binary.Y))
	}
	if !isLogical(e) {
		return "(" + f.text(e) + ")"
	}

	var sides []string
	for _, operand := range []ast.Expr{binary.X, binary.Y} {
		if inner, ok := operand.(*ast.BinaryExpr); ok && inner.Op == binary.Op {
			sides = append(sides, f.operands(operand))
		} else {
			sides = append(sides, f.constant(operand, binary.Op == token.LAND))
		}
	}
	return fmt.Sprintf("(%s %s %s)", sides[0], binary.Op, sides[1])
}
