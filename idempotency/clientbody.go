package idempotency

// The bodies of a client's call: the request's is sent many times, the answer's is looked into and watched to its end.

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"net/http"
	"sync"

	"github.com/retryproof/retryproof"
)

// replayBody is a request body that can be sent any number of times: from memory,
// or through the request's own GetBody when it is large.
type replayBody struct {
	bytes    []byte
	streamed bool
	get      func() (io.ReadCloser, error)
}

func (b replayBody) reader() (io.ReadCloser, error) {
	switch {
	case b.streamed:
		return b.get()
	case len(b.bytes) == 0:
		return http.NoBody, nil
	}
	return io.NopCloser(bytes.NewReader(b.bytes)), nil
}

// digest hashes the body without holding it in memory.
func (b replayBody) digest() (string, error) {
	r, err := b.get()
	if err != nil {
		return "", err
	}
	defer func() { _ = r.Close() }()
	h := sha256.New()
	_, err = io.Copy(h, r)
	return hex.EncodeToString(h.Sum(nil)), err
}

// bodyOf takes the request's body over and closes it.
func (t *Transport) bodyOf(r *http.Request) (replayBody, error) {
	if len(r.Trailer) > 0 {
		if r.Body != nil {
			_ = r.Body.Close()
		}
		return replayBody{}, retryproof.Reject(retryproof.CodeInvalid, "a request with trailers could not be sent twice alike; nothing was sent", nil)
	}
	if r.Body == nil || r.Body == http.NoBody {
		return replayBody{}, nil
	}
	limit := t.config.MaxBody
	if r.GetBody != nil && r.ContentLength > limit {
		return replayBody{streamed: true, get: r.GetBody}, r.Body.Close()
	}
	text, err := io.ReadAll(io.LimitReader(r.Body, limit+1))
	if err = errors.Join(err, r.Body.Close()); err != nil {
		return replayBody{}, retryproof.Reject(retryproof.CodeInvalid, "the request's body could not be read; nothing was sent", err)
	}
	if n := int64(len(text)); r.ContentLength > 0 && n != r.ContentLength && (n <= limit || r.ContentLength <= limit) {
		return replayBody{}, retryproof.Reject(retryproof.CodeInvalid, "the request's body is not as long as its Content-Length says; nothing was sent", nil)
	}
	if int64(len(text)) <= limit {
		return replayBody{bytes: text}, nil
	}
	if r.GetBody != nil {
		return replayBody{streamed: true, get: r.GetBody}, nil
	}
	return replayBody{}, retryproof.Reject(retryproof.CodeTooLarge,
		"the request's body is larger than MaxBody and has no GetBody, so it could not be sent twice; nothing was sent", nil)
}

// peek reads the beginning of an answer's body and puts it back, with the error that it met.
func peek(resp *http.Response, limit int64) ([]byte, error) {
	head, err := io.ReadAll(io.LimitReader(resp.Body, limit))
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(head), errorReader{cmp.Or(err, io.EOF)}, resp.Body), resp.Body}
	return head, err
}

type errorReader struct{ err error }

func (e errorReader) Read([]byte) (int, error) { return 0, e.err }

// hold reads an answer that is announced as a small one to its end, and puts it
// back. One that was cut is an error, as if it had not come.
func hold(resp *http.Response) (whole bool, err error) {
	if resp.ContentLength < 0 || resp.ContentLength > maxHeldBytes {
		return false, nil
	}
	head, err := peek(resp, maxHeldBytes+1)
	if err == nil && int64(len(head)) < resp.ContentLength {
		err = io.ErrUnexpectedEOF
	}
	return err == nil && len(head) <= maxHeldBytes, err
}

// endingBody tells when a body has come to its end.
type endingBody struct {
	io.ReadCloser
	ended func() error

	mu   sync.Mutex // held by a Read
	over bool       // ended or broken
	err  error      // of ended
}

// Read reads, and returns ended's error in place of io.EOF.
func (b *endingBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n, err := b.ReadCloser.Read(p)
	if err != nil && !b.over {
		b.over = true
		if err == io.EOF {
			b.err = b.ended()
		}
	}
	if err == io.EOF && b.err != nil {
		err = b.err
	}
	return n, err
}

// Close looks for the end first, for callers who stop reading where their JSON
// stops; not while a Read waits, which it is there to stop.
func (b *endingBody) Close() error {
	over := true
	if b.mu.TryLock() {
		over = b.over
		b.mu.Unlock()
	}
	if !over {
		_, _ = io.CopyN(io.Discard, b, maxHeldBytes) // Read notes how it ends
	}
	err := b.ReadCloser.Close()
	if b.mu.TryLock() {
		err = cmp.Or(b.err, err)
		b.mu.Unlock()
	}
	return err
}

// cancelBody ends the send's context with its body.
type cancelBody struct {
	io.ReadCloser
	cancel context.CancelFunc
}

// Close closes the body and frees the send's timer.
func (b *cancelBody) Close() error {
	defer b.cancel()
	return b.ReadCloser.Close()
}
