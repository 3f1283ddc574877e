package idempotency

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
)

// storedResponse is a handler's response as it is stored for replay.
type storedResponse struct {
	Response

	bodyDropped bool // the body was too large or incomplete, and was not stored
	failed      bool // the response reports a final failure
}

// successWithoutBody stands in for the response of a request that has succeeded, if the handler's own
// response is not available.
func successWithoutBody() storedResponse {
	return storedResponse{Response: Response{Status: http.StatusOK}, bodyDropped: true}
}

func (s storedResponse) state() retrytype.State {
	if s.failed {
		return retrytype.StateFailed
	}
	return retrytype.StateSucceeded
}

func (s storedResponse) encode() []byte {
	return httpx.Stored{
		Status:      s.Status,
		Header:      s.Header,
		Body:        s.Body,
		BodyDropped: s.bodyDropped,
		Failed:      s.failed,
	}.Encode()
}

// MarshalBinary encodes the response in the format of [httpx.Stored].
func (s storedResponse) MarshalBinary() ([]byte, error) { return s.encode(), nil }

// UnmarshalBinary reverses MarshalBinary.
func (s *storedResponse) UnmarshalBinary(data []byte) error {
	stored, err := httpx.DecodeStored(data)
	*s = storedResponse{
		Response:    Response{Status: stored.Status, Header: stored.Header, Body: stored.Body},
		bodyDropped: stored.BodyDropped,
		failed:      stored.Failed,
	}
	return err
}

// Redacted implements [codec.Response]. Only the status remains, so that an erased 4xx is still
// replayed as a failure.
func (s storedResponse) Redacted() (data []byte, failed bool) {
	return httpx.Stored{Status: s.Status, BodyDropped: true, Failed: s.failed}.Encode(), s.failed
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
