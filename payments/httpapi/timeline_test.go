package httpapi

import (
	"testing"

	"github.com/retryproof/retryproof/admin"
)

// A charge can expire without a call, and the processor has then confirmed nothing.
func TestTimeline_CreditsTheProcessorOnlyWithItsReference(t *testing.T) {
	t.Parallel()
	for reference, want := range map[string]string{
		"ch_1": "Outcome confirmed with the processor",
		"":     "Outcome recorded by the service",
	} {
		work := admin.Request{Reference: reference, Evidence: []admin.Evidence{{Kind: "resolution", Actor: "recovery"}}}
		if got := evidenceEntries("Charge", work); len(got) != 1 || got[0].Title != want {
			t.Errorf("with the reference %q: got %+v, want %q", reference, got, want)
		}
	}
}
