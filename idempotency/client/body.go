package client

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

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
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

// bodyOf returns r's body in a form that can be sent repeatedly, or an error if that is not
// possible. It consumes and closes r.Body.
func (t *Transport) bodyOf(r *http.Request) (replayBody, error) {
	if len(r.Trailer) > 0 {
		if r.Body != nil {
			_ = r.Body.Close()
		}
		return replayBody{}, notSent(retrytype.CodeInvalid, "requests with trailers cannot be retried", nil)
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
		return replayBody{}, notSent(retrytype.CodeInvalid, "the request body could not be read", err)
	}

	n := int64(len(text))
	// The read stops just past the limit. So if both lengths exceed it, they cannot be compared.
	bothOverLimit := n > limit && r.ContentLength > limit
	if r.ContentLength > 0 && n != r.ContentLength && !bothOverLimit {
		return replayBody{}, notSent(retrytype.CodeInvalid, "the request body does not match Content-Length", nil)
	}
	if n <= limit {
		return replayBody{bytes: text}, nil
	}
	if r.GetBody != nil {
		return replayBody{streamed: true, get: r.GetBody}, nil
	}
	return replayBody{}, notSent(retrytype.CodeTooLarge,
		"a request body larger than Config.MaxBody needs Request.GetBody to be retried", nil)
}

// readProblem parses the problem details of a response, if any, without consuming its body.
func readProblem(resp *http.Response) idempotency.Problem {
	if resp.Body == nil || httpx.MediaType(resp.Header) != idempotency.ProblemType {
		return idempotency.Problem{}
	}

	head, err := peek(resp, maxBufferedBytes)
	if err != nil {
		return idempotency.Problem{}
	}
	problem, _ := idempotency.ParseProblem(head)
	return problem
}

// peek reads up to limit bytes of a response body. Later reads see the same bytes and error.
func peek(resp *http.Response, limit int64) ([]byte, error) {
	head, err := io.ReadAll(io.LimitReader(resp.Body, limit))
	// MultiReader goes on to the rest of the body after io.EOF, but stops at the error of the first
	// read.
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(head), errorReader{cmp.Or(err, io.EOF)}, resp.Body), resp.Body}
	return head, err
}

type errorReader struct{ err error }

func (e errorReader) Read([]byte) (int, error) { return 0, e.err }

// bufferBody reads a response body into memory if its Content-Length is at most maxBufferedBytes,
// and reports whether it did. A truncated body is an error, so that it is retried like a lost
// response.
func bufferBody(resp *http.Response) (complete bool, err error) {
	if resp.ContentLength < 0 || resp.ContentLength > maxBufferedBytes {
		return false, nil
	}
	head, err := peek(resp, maxBufferedBytes+1)
	if err == nil && int64(len(head)) < resp.ContentLength {
		err = io.ErrUnexpectedEOF
	}
	return err == nil && len(head) <= maxBufferedBytes, err
}

// eofBody wraps a response body and calls onEOF once the body has been read to its end.
type eofBody struct {
	io.ReadCloser
	onEOF func() error

	mu       sync.Mutex // held during Read; guards finished and err
	finished bool       // Read has returned io.EOF or another error
	err      error      // the onEOF callback's error, which Read returns in place of io.EOF
}

// Read reads from the body and calls onEOF at its end. An error from onEOF is returned in place of
// io.EOF.
func (b *eofBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n, err := b.ReadCloser.Read(p)
	if err != nil && !b.finished {
		b.finished = true
		if err == io.EOF {
			b.err = b.onEOF()
		}
	}
	if err == io.EOF && b.err != nil {
		err = b.err
	}
	return n, err
}

// Close drains the body before closing it, because JSON decoders stop before io.EOF and the onEOF
// callback would otherwise never run. It does not drain while a Read is blocked, since Close must
// interrupt that Read.
func (b *eofBody) Close() error {
	finished := true // if the lock is taken, a Read is in progress, so do not drain
	if b.mu.TryLock() {
		finished = b.finished
		b.mu.Unlock()
	}
	if !finished {
		_, _ = io.CopyN(io.Discard, b, maxBufferedBytes) // Read records the result
	}
	err := b.ReadCloser.Close()
	if b.mu.TryLock() {
		err = cmp.Or(b.err, err)
		b.mu.Unlock()
	}
	return err
}

// cancelBody is a response body that cancels the context of its HTTP attempt when it is closed.
type cancelBody struct {
	io.ReadCloser
	cancel context.CancelFunc
}

// Close closes the body and cancels the attempt's context, which releases its timer.
func (b *cancelBody) Close() error {
	defer b.cancel()
	return b.ReadCloser.Close()
}
