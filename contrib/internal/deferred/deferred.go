// Package deferred lets a framework render a handler's error after its transaction has rolled back.
//
// The adapter responds with a placeholder inside Keys.Tx. Keys.Tx forwards it only if the handler's
// error is what the client should see, and not after a conflict or an unknown outcome. A [Writer]
// then withholds the placeholder, which leaves the response to the framework.
package deferred

import "net/http"

const marker = "Retryproof-Deferred"

// Placeholder writes the response that stands in for an error that has not been rendered yet.
func Placeholder(w http.ResponseWriter) {
	w.Header().Set(marker, "true")
	w.WriteHeader(http.StatusBadRequest)
}

// Writer forwards every response except a placeholder.
type Writer struct {
	http.ResponseWriter

	// Withheld reports that the response was a placeholder, so nothing has been sent.
	Withheld bool
}

// WriteHeader implements http.ResponseWriter.
func (w *Writer) WriteHeader(status int) {
	if w.Header().Get(marker) == "" {
		w.ResponseWriter.WriteHeader(status)
		return
	}

	w.Header().Del(marker)
	w.Withheld = true
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *Writer) Unwrap() http.ResponseWriter { return w.ResponseWriter }
