package tidy

import (
	"fmt"
	"go/ast"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

var goFence = regexp.MustCompile("(?i)^\\s*(```+|~~~+)\\s*go(lang)?(\\s|$)")

// findUncompiledCode reports Go blocks in Markdown that are not an excerpt of a Go file in the
// workspace. Spacing and blank lines are ignored, and a line "// ..." stands for omitted code.
func findUncompiledCode(r *Repo) {
	var sources []string
	for _, f := range r.Files {
		if path.Ext(f.Path) == ".go" && !slices.Contains(f.Lines, "//go:build ignore") {
			sources = append(sources, normalize(f.Lines))
		}
	}

	for _, f := range r.files(markdown) {
		for i, line := range f.Lines {
			fence := goFence.FindStringSubmatch(line)
			if fence == nil {
				continue
			}

			end := i + 1
			for end < len(f.Lines) && strings.TrimSpace(f.Lines[end]) != fence[1] {
				end++
			}

			block := normalize(f.Lines[i+1 : end])
			if !slices.ContainsFunc(sources, func(s string) bool { return hasExcerpt(s, block) }) {
				r.report(f, i+1, "this Go code block does not appear in any compiled Go file; copy it from an example or a test")
			}
		}
	}
}

// normalize collapses spacing and wraps each non-blank line in newlines, so that a substring
// match is a match of whole lines.
func normalize(lines []string) string {
	var b strings.Builder
	for _, line := range lines {
		if fields := strings.Fields(line); len(fields) > 0 {
			b.WriteString("\n" + strings.Join(fields, " ") + "\n")
		}
	}
	return b.String()
}

// hasExcerpt reports whether source contains the code in block. A line "// ..." in block matches
// any omitted code.
func hasExcerpt(source, block string) bool {
	for part := range strings.SplitSeq(block, "\n// ...\n") {
		var found bool
		if _, source, found = strings.Cut(source, part); !found {
			return false
		}
	}
	return true
}

func markdown(f *File) bool { return path.Ext(f.Path) == ".md" }

var (
	inlineCode = regexp.MustCompile("``[^`]+(?:`[^`]+)*``|`[^`]*`")
	inlineLink = regexp.MustCompile(`\]\(\s*<?([^)\s>]+)>?(?:\s+(?:"[^"]*"|'[^']*'))?\s*\)`)
	refLink    = regexp.MustCompile(`^ {0,3}\[[^\]^][^\]]*\]:\s*<?([^\s>]+)>?`)
	htmlLink   = regexp.MustCompile(`(?:href|src)="([^"]+)"`)
	heading    = regexp.MustCompile(`^#{1,6}\s+(.*?)\s*#*\s*$`)
	htmlAnchor = regexp.MustCompile(`(?:id|name)="([^"]+)"`)
	linkText   = regexp.MustCompile(`\[([^\]]*)\]\([^)]*\)`)
	noSlug     = regexp.MustCompile(`[^\p{L}\p{N}\p{M}_ -]`)
)

// findDeadLinks reports relative links in Markdown files to files, folders and
// headings that do not exist.
func findDeadLinks(r *Repo) {
	for _, f := range r.files(markdown) {
		for i, line := range prose(f) {
			for _, pattern := range []*regexp.Regexp{inlineLink, refLink, htmlLink} {
				for _, m := range pattern.FindAllStringSubmatch(line, -1) {
					if what := r.deadLink(f, m[1]); what != "" {
						r.report(f, i+1, "%s: %s", m[1], what)
					}
				}
			}
		}
	}
}

// codePath matches a code span that contains only a file path with a directory.
var codePath = regexp.MustCompile("`([\\w.-]+(?:/[\\w.-]+)+\\.(?:css|go|html|js|json|md|mod|png|sh|sql|txt|yml))`")

// findDeadPaths reports file paths in Markdown code spans that do not exist, whether resolved from
// the repository root or from the Markdown file's directory.
func findDeadPaths(r *Repo) {
	for _, f := range r.files(markdown) {
		for i, line := range f.Lines {
			for _, m := range codePath.FindAllStringSubmatch(line, -1) {
				if !r.exists(m[1]) && !r.exists(path.Join(f.Dir, m[1])) {
					r.report(f, i+1, "the text mentions the path %s, but there is no such file", m[1])
				}
			}
		}
	}
}

// testList matches the comment in which a page names the tests that prove its promises.
var testList = regexp.MustCompile(`(?ms)^<!-- tests:(.*?)-->`)

// findMissingTests reports the names in such comments that no test file declares.
func findMissingTests(r *Repo) {
	declared := map[string]bool{}
	for _, f := range r.goFiles(func(f *File) bool { return f.Test }) {
		for _, decl := range f.Go.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok {
				declared[fn.Name.Name] = true
			}
		}
	}

	for _, f := range r.files(markdown) {
		for _, match := range testList.FindAllStringSubmatchIndex(f.Text, -1) {
			line := 1 + strings.Count(f.Text[:match[0]], "\n")
			for name := range strings.FieldsSeq(f.Text[match[2]:match[3]]) {
				if !declared[name] {
					r.report(f, line, "there is no test %s; name the one that now proves this section, or correct the text", name)
				}
			}
		}
	}
}

func (r *Repo) exists(p string) bool {
	_, err := fs.Stat(r.FS, path.Clean(p))
	return err == nil
}

// prose returns the lines of a Markdown file with code blocks and spans blanked.
func prose(f *File) []string {
	out := make([]string, len(f.Lines))
	fence := ""
	for i, line := range f.Lines {
		trimmed := strings.TrimSpace(line)
		switch {
		case fence != "":
			if strings.HasPrefix(trimmed, fence) {
				fence = ""
			}
		case strings.HasPrefix(trimmed, "```"), strings.HasPrefix(trimmed, "~~~"):
			fence = trimmed[:3]
		default:
			out[i] = inlineCode.ReplaceAllString(line, "")
		}
	}
	return out
}

// deadLink returns the reason a link is broken, or "" if it resolves.
func (r *Repo) deadLink(from *File, link string) string {
	u, err := url.Parse(link)
	if err != nil {
		return "the link is not a valid URL"
	}
	if u.Scheme != "" || u.Host != "" {
		return ""
	}
	target := from.Path
	if u.Path != "" {
		target = path.Join(from.Dir, u.Path)
		if strings.HasPrefix(u.Path, "/") {
			target = strings.TrimPrefix(path.Clean(u.Path), "/")
		}
		if target != "." && !fs.ValidPath(target) {
			return "the link points outside the repository"
		}
		if !r.exists(target) {
			return "the linked file does not exist"
		}
	}
	for _, to := range r.files(at(target)) {
		if u.Fragment != "" && markdown(to) && !anchors(to)[u.Fragment] {
			return "the linked heading does not exist"
		}
	}
	return ""
}

// anchors returns the valid link fragments of a Markdown file, using GitHub's slug rules.
func anchors(f *File) map[string]bool {
	out := map[string]bool{}
	fenced := prose(f)
	for i, line := range f.Lines {
		for _, m := range htmlAnchor.FindAllStringSubmatch(fenced[i], -1) {
			out[m[1]] = true
		}
		m := heading.FindStringSubmatch(line)
		if m == nil || fenced[i] == "" { // not a heading, or inside a code block
			continue
		}
		slug := linkText.ReplaceAllString(m[1], "$1")
		slug = strings.ReplaceAll(noSlug.ReplaceAllString(strings.ToLower(slug), ""), " ", "-")
		// A repeated heading gets the suffix -1, -2 and so on.
		name := slug
		for n := 1; out[name]; n++ {
			name = fmt.Sprintf("%s-%d", slug, n)
		}
		out[name] = true
	}
	return out
}
