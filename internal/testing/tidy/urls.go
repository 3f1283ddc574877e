package tidy

import (
	"regexp"
	"strings"
)

// fileURL, followed by a path, is the address of a file of this repository.
const fileURL = "https://" + rootModule + "/blob/main/"

// repositoryURL matches the address of a file or folder of this repository. Its group is the path
// with the anchor, but without a period that ends the sentence.
var repositoryURL = regexp.MustCompile(`https://` + regexp.QuoteMeta(rootModule) +
	`/(?:blob|tree)/main(/[\w./-]*\w(?:#[\w-]+)?)`)

// findDeadURLs reports URLs of this repository whose file, folder or heading does not exist.
func findDeadURLs(r *Repo) {
	for _, f := range r.Files {
		for i, line := range f.Lines {
			for _, m := range repositoryURL.FindAllStringSubmatch(line, -1) {
				if what := r.deadLink(f, m[1]); what != "" {
					r.report(f, i+1, "%s: %s", m[0], what)
				}
			}
		}
	}
}

// bareDocPath matches a path in the documentation's folder that is not the end of a longer path or
// of a URL. It leaves out images, which scripts write.
var bareDocPath = regexp.MustCompile(`(?:^|[^\w./-])(docs/[\w/-]+(?:\.md)?)(?:$|[^\w./-]|\.(?:$|\W))`)

// findBareDocPaths reports comments and messages that cite a page by its path, because a user of
// the module has no checkout. Tests and Markdown files are read in a checkout, so they are exempt.
// Code that really opens a page can begin the path with "./".
func findBareDocPaths(r *Repo) {
	shipped := func(f *File) bool {
		inTests := f.Test || strings.HasPrefix(f.Path, "test/")
		return !inTests && !markdown(f)
	}
	for _, f := range r.files(shipped) {
		for i, line := range f.Lines {
			if !strings.Contains(line, "docs/") { // much faster than the pattern
				continue
			}
			for _, m := range bareDocPath.FindAllStringSubmatch(line, -1) {
				r.report(f, i+1, "a user has no checkout; cite %s%s", fileURL, m[1])
			}
		}
	}
}
