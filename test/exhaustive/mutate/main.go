// Command mutate measures the exhaustive test. It changes one condition or count of the engine at a time,
// runs that test alone with two faults, and prints whether it has noticed. Run it from the repository's root:
//
//	go run ./test/exhaustive/mutate [-list] [-only REGEX] [FILE]...
//
// The files default to plan.go, effect.go and calls.go of the engine, and are never written.
package main

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
)

// A mutant is a file with one change.
type mutant struct {
	name, path string
	source     []byte
}

func main() {
	list := flag.Bool("list", false, "only list the mutants")
	only := flag.String("only", "", "run only the mutants whose line of output matches this regular expression")
	flag.Parse()

	paths := flag.Args()
	if len(paths) == 0 {
		paths = []string{"internal/engine/plan.go", "internal/engine/effect.go", "internal/engine/calls.go"}
	}
	if err := run(paths, *only, *list); err != nil {
		log.Fatal(err)
	}
}

func run(paths []string, only string, list bool) error {
	selected, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	var mutants []mutant
	for _, path := range paths {
		found, err := mutantsOf(path)
		if err != nil {
			return err
		}
		mutants = append(mutants, found...)
	}
	mutants = slices.DeleteFunc(mutants, func(m mutant) bool { return !selected.MatchString(m.name) })

	if list {
		for _, m := range mutants {
			fmt.Println(m.name)
		}
		return nil
	}
	if out, err := goTest(); err != nil {
		return fmt.Errorf("the test fails without a mutant: %w\n%s", err, out)
	}

	totals := map[string]int{}
	for _, m := range mutants {
		result, err := m.test()
		if err != nil {
			return err
		}
		totals[result]++
		fmt.Printf("%-8s  %s\n", result, m.name)
	}
	fmt.Printf("%d found, %d survived, %d invalid\n", totals["found"], totals["survived"], totals["invalid"])
	return nil
}

// mutantsOf drops each operand of && and ||, disables each if and case, and drops each ++ and --.
func mutantsOf(path string) ([]mutant, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, 0)
	if err != nil {
		return nil, err
	}

	// The original text stays in the mutant, so that no variable becomes unused.
	var mutants []mutant
	add := func(n ast.Node, format, effect string) {
		from, to := files.Position(n.Pos()), files.Position(n.End())
		text := source[from.Offset:to.Offset]
		mutants = append(mutants, mutant{
			name:   fmt.Sprintf("%s:%d:%d: %s %s", filepath.Base(path), from.Line, from.Column, text, effect),
			path:   path,
			source: slices.Concat(source[:from.Offset], fmt.Appendf(nil, format, text), source[to.Offset:]),
		})
	}
	never := func(n ast.Node) { add(n, "(false && (%s))", "is false") }

	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			never(n.Cond)
		case *ast.SwitchStmt:
			for _, condition := range conditionsOf(n) {
				never(condition)
			}
		case *ast.IncDecStmt:
			add(n, "if false { %s }", "is dropped")
		case *ast.BinaryExpr:
			for _, operand := range []ast.Expr{n.X, n.Y} {
				if inner, ok := operand.(*ast.BinaryExpr); ok && inner.Op == n.Op {
					continue // its own operands follow
				}
				switch n.Op {
				case token.LAND:
					add(operand, "(true || (%s))", "is true")
				case token.LOR:
					never(operand)
				}
			}
		}
		return true
	})
	return mutants, nil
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

// test returns "found", "survived" or, if m does not compile, "invalid".
func (m mutant) test() (string, error) {
	dir, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover temporary file does no harm

	changed, overlay := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json")
	replacement, err := json.Marshal(map[string]any{"Replace": map[string]string{m.path: changed}})
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(changed, m.source, 0o600); err != nil {
		return "", err
	}
	if err := os.WriteFile(overlay, replacement, 0o600); err != nil {
		return "", err
	}

	out, err := goTest("-overlay=" + overlay)
	switch {
	case err == nil:
		return "survived", nil
	case bytes.Contains(out, []byte("[build failed]")), bytes.Contains(out, []byte("[setup failed]")):
		return "invalid", nil
	}
	return "found", nil
}

func goTest(flags ...string) ([]byte, error) {
	args := slices.Concat([]string{"test", "-vet=off", "-count=1", "-failfast"}, flags,
		[]string{"-run=EveryShortSequence", "./test/exhaustive", "-faults=2"})
	return exec.Command("go", args...).CombinedOutput()
}
