package idempotency

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/codec"
)

func TestManualResponse_AcceptsOnlySuccessStatuses(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]bool{199: false, 200: true, 399: true, 400: false, 503: false} {
		var s storedResponse
		err := json.Unmarshal(fmt.Appendf(nil, `{"status":%d}`, status), &s)
		if accepted := err == nil; accepted != want {
			t.Errorf("status %d: accepted = %t, want %t", status, accepted, want)
		}
		if err == nil && !s.bodyDropped {
			t.Errorf("status %d: a missing body would be replayed as the original one", status)
		}
	}
}

func TestManualResponse_IsStoredAndDisplayed(t *testing.T) {
	t.Parallel()
	var s storedResponse
	if err := json.Unmarshal([]byte(`{"content_type":"text/plain","body":"order 7"}`), &s); err != nil {
		t.Fatal(err)
	}
	if s.Status != http.StatusOK || s.Header.Get("Content-Type") != "text/plain" {
		t.Errorf("got %+v, want status 200 and the content type", s)
	}
	if text := codec.Display(s.encode()); !strings.HasSuffix(text, "order 7") {
		t.Errorf("displayed %q, want the body", text)
	}
}
