// Package web serves the payment service's pages: a phone demo with fault injection, and an
// interactive sequence diagram of one payment (the story). All assets are embedded,
// and nothing is loaded from other origins.
//
// The pages contain no secrets: the demo uses sample accounts. The API must be on the same origin;
// README.md lists the endpoints used.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package web

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io/fs"
	"net/http"
	"path"
	"time"

	"github.com/retryproof/retryproof/js"
)

// Policy is the Content-Security-Policy of the responses of [Handler]. It blocks inline code,
// other origins, framing and form submission.
const Policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

//go:embed static
var static embed.FS

type file struct {
	etag, kind string
	data       []byte
}

// Handler serves the phone demo at "/", the interactive sequence diagram at "/story", their
// assets, and the browser client at "/js/retryproof.js". It returns 404
// for other paths and 405 for methods other than GET and HEAD.
func Handler() http.Handler {
	files := load()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", Policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		f, ok := files[r.URL.Path]
		switch {
		case !ok:
			http.NotFound(w, r)
			return
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			h.Set("Allow", "GET, HEAD")
			http.Error(w, "405 method not allowed", http.StatusMethodNotAllowed)
			return
		}
		h.Set("Content-Type", f.kind)
		h.Set("Cache-Control", "no-cache")
		h.Set("ETag", f.etag)
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.data))
	})
}

// load returns the embedded web pages and their assets, keyed by URL path.
func load() map[string]file {
	files := map[string]file{}
	add := func(at string, from fs.FS, name string) {
		data, err := fs.ReadFile(from, name)
		if err != nil {
			panic("web: an embedded file is missing: " + err.Error()) // the build embeds it
		}
		sum := sha256.Sum256(data)
		files[at] = file{
			etag: `"` + hex.EncodeToString(sum[:16]) + `"`,
			kind: contentType(name),
			data: data,
		}
	}

	entries, _ := static.ReadDir("static") // the build embeds it
	for _, e := range entries {
		at := "/" + e.Name()
		switch e.Name() {
		case "index.html":
			at = "/"
		case "story.html":
			at = "/story"
		}
		add(at, static, "static/"+e.Name())
	}
	add("/js/retryproof.js", js.Files, "retryproof.js")
	return files
}

// contentType returns a file's media type. It avoids package mime, whose results vary by host.
func contentType(name string) string {
	switch path.Ext(name) {
	case ".html":
		return "text/html; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".svg":
		return "image/svg+xml"
	}
	return "application/octet-stream"
}
