package clip_test

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/retryproof/retryproof/internal/clip"
)

// requestError needs its request for its text, but not for Unwrap.
type requestError struct{ request *string }

func (e *requestError) Error() string { return *e.request }
func (*requestError) Unwrap() error   { return io.EOF }

// opaqueError hides its cause from everything but its text.
type opaqueError struct{ cause error }

func (e opaqueError) Error() string { return e.cause.Error() }

func TestReadable_ReplacesAnErrorThatWouldPanic(t *testing.T) {
	t.Parallel()
	unreadable := errors.New("unreadable")
	var nilPointer *requestError

	// fmt.Errorf recovers from the panic, and keeps a text that can be read.
	for name, err := range map[string]error{
		"wrapper with a nil field":   &requestError{},
		"nil pointer that wraps":     fmt.Errorf("send: %w", nilPointer),
		"value around a nil pointer": fmt.Errorf("send: %w", opaqueError{nilPointer}),
	} {
		got := clip.Readable(err, func(string) error { return unreadable })
		if !errors.Is(got, unreadable) {
			t.Errorf("%s was accepted", name)
		}
	}
}
