package tidy

import (
	"go/ast"
	"strings"
)

// findUndocumentedSettings reports exported fields without a comment in exported
// structs whose name ends in Config, outside internal packages.
func findUndocumentedSettings(r *Repo) {
	public := func(f *File) bool { return production(f) && !strings.Contains(f.Path, "internal/") }
	r.inspect(public, func(f *File, n ast.Node) {
		spec, ok := n.(*ast.TypeSpec)
		if !ok || !spec.Name.IsExported() || !strings.HasSuffix(spec.Name.Name, "Config") {
			return
		}
		fields, ok := spec.Type.(*ast.StructType)
		if !ok {
			return
		}
		for _, field := range fields.Fields.List {
			for _, name := range field.Names {
				if name.IsExported() && field.Doc.Text() == "" && field.Comment.Text() == "" {
					r.reportAt(f, name.Pos(), "exported field %s.%s needs a comment", spec.Name.Name, name.Name)
				}
			}
		}
	})
}
