// Command apicount counts the exported identifiers of importable packages.
//
//	go run ./scripts/apicount [REPOSITORY]
//
// It counts constants, variables, functions and types, and the methods and named fields of
// exported types. Tests, commands, examples and internal packages are excluded. It reads
// syntax only, so an alias counts as one identifier regardless of its target's members.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"log"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

var (
	libraryDirs = []string{".", "clock", "contrib", "idempotency", "queue", "store"}
	ignoredDirs = []string{".git", "bin", "examples", "internal", "node_modules", "testdata"}
)

func main() {
	flag.Parse()
	counts, err := countPackages(os.DirFS(cmp.Or(flag.Arg(0), ".")))
	if err != nil {
		log.Fatal(err)
	}

	var library, total int
	for _, dir := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%5d  %s\n", counts[dir], dir)
		total += counts[dir]
		if top, _, _ := strings.Cut(dir, "/"); slices.Contains(libraryDirs, top) {
			library += counts[dir]
		}
	}

	fmt.Printf("\n%5d  library %v\n", library, libraryDirs)
	fmt.Printf("%5d  total in %d packages\n", total, len(counts))
}

// countPackages returns the number of exported identifiers per directory.
func countPackages(root fs.FS) (map[string]int, error) {
	counts := map[string]int{}
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(ignoredDirs, path.Base(name)):
			return fs.SkipDir
		case path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go"):
			return nil
		}

		source, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}

		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
		if err == nil && file.Name.Name != "main" {
			counts[path.Dir(name)] += countFile(file)
		}
		return err
	})
	return counts, err
}

func countFile(file *ast.File) int {
	count := 0
	add := func(names ...*ast.Ident) {
		for _, name := range names {
			if name.IsExported() {
				count++
			}
		}
	}

	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if node.Recv == nil || ast.IsExported(receiver(node)) {
				add(node.Name)
			}
		case *ast.ValueSpec:
			add(node.Names...)
		case *ast.Field:
			add(node.Names...)
		case *ast.TypeSpec:
			add(node.Name)
			node.TypeParams = nil // they would be visited as fields
			return node.Name.IsExported()
		default:
			return true
		}
		return false
	})
	return count
}

func receiver(method *ast.FuncDecl) string {
	return strings.TrimPrefix(types.ExprString(method.Recv.List[0].Type), "*")
}
