package idempotency

// This file lets package admin show, erase and supply stored responses.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/retryproof/retryproof/internal/codec"
)

func init() { codec.RegisterFormat(displayResponse) }

func displayResponse(data []byte) []byte {
	var s storedResponse
	if s.UnmarshalBinary(data) != nil {
		return nil
	}
	if s.bodyDropped {
		s.Body = []byte("(the body is not stored)")
	}

	var text bytes.Buffer
	fmt.Fprintf(&text, "HTTP %d %s\n", s.Status, http.StatusText(s.Status))
	_ = s.Header.Write(&text) // writing to a buffer cannot fail
	return fmt.Appendf(text.Bytes(), "\n%s", s.Body)
}

// MarshalRedacted returns the form of the response that remains after an operator erases the
// caller's data. It keeps only the status, so that an erased 4xx is still replayed as a failure.
func (s storedResponse) MarshalRedacted() []byte {
	return storedResponse{Response: Response{Status: s.Status}, bodyDropped: true, failed: s.failed}.encode()
}

// manualResponse is the JSON form of the HTTP response that an operator supplies when manually
// resolving a request of a [Middleware] as SUCCEEDED.
type manualResponse struct {
	Status      int    `json:"status"`
	ContentType string `json:"content_type"`
	Body        string `json:"body"`
}

// MarshalJSON encodes the status, content type and body in the form that an operator fills in for a
// manual resolution.
func (s storedResponse) MarshalJSON() ([]byte, error) {
	return json.Marshal(manualResponse{s.orStatus(http.StatusOK).Status, s.Header.Get("Content-Type"), string(s.Body)})
}

// UnmarshalJSON decodes the response that an operator supplies to resolve a request as SUCCEEDED.
// It rejects a status outside 200 to 399.
func (s *storedResponse) UnmarshalJSON(data []byte) error {
	manual := manualResponse{Status: http.StatusOK}
	if err := codec.DecodeStrict(data, &manual); err != nil {
		return err
	}
	if manual.Status < http.StatusOK || manual.Status >= http.StatusBadRequest {
		return errors.New("a request that an operator resolves as SUCCEEDED needs a response status of 200 to 399")
	}

	response := Response{Status: manual.Status, Header: http.Header{}, Body: []byte(manual.Body)}
	if manual.ContentType != "" {
		response.Header.Set("Content-Type", manual.ContentType)
	}
	*s = storedResponse{Response: response, bodyDropped: manual.Body == ""}
	return nil
}
