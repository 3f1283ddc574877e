package tidy

import (
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// goLink is a link to a Go file.
var goLink = regexp.MustCompile(`\]\(([^)\s#]+\.go)\)`)

// findForeignCode reports Go blocks of the README and of guides that no test compiles: their lines
// follow each other, whatever the indentation, in none of the Go files that the text since the last
// block links to. A block without such a link is a sketch.
func findForeignCode(r *Repo) {
	for _, f := range r.files(func(f *File) bool { return f.Path == "README.md" || f.Dir == "docs/guides" && markdown(f) }) {
		var linked []*File
		for i := 0; i < len(f.Lines); i++ {
			for _, m := range goLink.FindAllStringSubmatch(f.Lines[i], -1) {
				if to := r.file(path.Join(f.Dir, m[1])); to != nil {
					linked = append(linked, to)
				}
			}
			if !strings.HasPrefix(f.Lines[i], "```") {
				continue
			}
			begin := i + 1
			for i++; i < len(f.Lines) && f.Lines[i] != "```"; i++ {
			}
			code := f.Lines[begin:min(i, len(f.Lines))]
			if f.Lines[begin-1] == "```go" && len(linked) > 0 && !slices.ContainsFunc(linked, func(to *File) bool { return hasLines(to.Lines, code) }) {
				r.report(f, begin, "this code is not in %s", linked[len(linked)-1].Path)
			}
			linked = nil
		}
	}
}

// hasLines reports whether lines has all of part, one after the other.
func hasLines(lines, part []string) bool {
	same := func(a, b string) bool { return strings.TrimSpace(a) == strings.TrimSpace(b) }
	for from := range len(lines) - len(part) + 1 {
		if slices.EqualFunc(lines[from:from+len(part)], part, same) {
			return true
		}
	}
	return false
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

// codePath is a file with a folder before it, alone in its code span.
var codePath = regexp.MustCompile("`([\\w.-]+(?:/[\\w.-]+)+\\.(?:css|go|html|js|json|md|mod|png|sh|sql|txt|yml))`")

// findDeadPaths reports files that Markdown names in code and that are neither below
// the root nor beside the text.
func findDeadPaths(r *Repo) {
	for _, f := range r.files(markdown) {
		for i, line := range f.Lines {
			for _, m := range codePath.FindAllStringSubmatch(line, -1) {
				if !r.exists(m[1]) && !r.exists(path.Join(f.Dir, m[1])) {
					r.report(f, i+1, "%s: no such file", m[1])
				}
			}
		}
	}
}

func (r *Repo) exists(p string) bool {
	_, err := fs.Stat(r.FS, path.Clean(p))
	return err == nil
}

// prose returns the lines of a Markdown file with code taken out.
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

// deadLink says what is wrong with a link, or "".
func (r *Repo) deadLink(from *File, link string) string {
	u, err := url.Parse(link)
	if err != nil {
		return "not a URL"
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
			return "leads out of the repository"
		}
		if !r.exists(target) {
			return "no such file"
		}
	}
	to := r.file(target)
	if u.Fragment == "" || to == nil || path.Ext(target) != ".md" || anchors(to)[u.Fragment] {
		return ""
	}
	return "no such heading"
}

// anchors returns the names that links can give to places of a Markdown file.
func anchors(f *File) map[string]bool {
	out := map[string]bool{}
	fenced := prose(f)
	for i, line := range f.Lines {
		for _, m := range htmlAnchor.FindAllStringSubmatch(fenced[i], -1) {
			out[m[1]] = true
		}
		m := heading.FindStringSubmatch(line)
		if m == nil || fenced[i] == "" {
			continue
		}
		slug := linkText.ReplaceAllString(m[1], "$1")
		slug = strings.ReplaceAll(noSlug.ReplaceAllString(strings.ToLower(slug), ""), " ", "-")
		name := slug
		for n := 1; out[name]; n++ {
			name = fmt.Sprintf("%s-%d", slug, n)
		}
		out[name] = true
	}
	return out
}
