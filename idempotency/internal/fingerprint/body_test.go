package fingerprint

import (
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
)

// A retry must match the fingerprint that any earlier release has stored for its form.
func TestBody_FormsMatchStoredFingerprints(t *testing.T) {
	t.Parallel()
	header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	raw := func(body string) retrytype.Field { return digestField("bytes", []byte(body)).Only(asBytes) }

	for body, stored := range map[string][]retrytype.Field{
		"a=%u0142&sent_at=1": {raw("a=%u0142&sent_at=1")},
		"%7B=1&a=2&sent_at=1": {
			raw("a=2&%7B=1&sent_at=0"),
			digestField("form", []byte("a=2&%7B=1")).Only(asForm),
		},
	} {
		fields, err := Body(header, []byte(body), 1<<20, []string{"sent_at"})
		if err != nil || !retrytype.FingerprintOf(fields...).Same(retrytype.FingerprintOf(stored...)) {
			t.Errorf("%s does not match its stored fingerprint; the error is %v", body, err)
		}
	}
}
