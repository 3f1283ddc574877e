package idempotency

import (
	"net/http"
	"reflect"
	"testing"
)

// The format is persistent: later releases must still read these bytes.
func TestStoredResponse_Format(t *testing.T) {
	t.Parallel()
	const head = "\x01\x02\x92\x03\x02" + "\x01\x01\x04" + "\x0eX-A\x02\x0b\x0cb"
	want := storedResponse{
		Response: Response{
			Status: http.StatusPaymentRequired,
			Header: http.Header{"Content-Type": {"application/json"}, "X-A": {"", "b"}},
			Body:   []byte("{}"),
		},
		failed: true,
	}

	if got := string(want.encode()); got != head+"{}" {
		t.Errorf("encoded as %q, want %q", got, head+"{}")
	}

	var got storedResponse
	if err := got.UnmarshalBinary([]byte(head + "{}")); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("decoded as %+v, %v", got, err)
	}

	for n := range len(head) {
		if got.UnmarshalBinary([]byte(head[:n])) == nil {
			t.Errorf("the first %d bytes were accepted", n)
		}
	}
	for _, corrupt := range []string{"\x02" + head[1:], "\x01\x00\x63\x00", "\x01\x00\xe8\x07\x00"} {
		if got.UnmarshalBinary([]byte(corrupt)) == nil {
			t.Errorf("%q was accepted", corrupt)
		}
	}
}

func FuzzStoredResponse(f *testing.F) {
	f.Add([]byte("\x01\x01\xc9\x01\x02\x01\x01\x04\x0cX\x00body"))
	f.Fuzz(func(t *testing.T, data []byte) {
		var first, second storedResponse
		if first.UnmarshalBinary(data) != nil {
			return
		}
		if err := second.UnmarshalBinary(first.encode()); err != nil || !reflect.DeepEqual(first, second) {
			t.Errorf("%+v became %+v, %v", first, second, err)
		}
	})
}
