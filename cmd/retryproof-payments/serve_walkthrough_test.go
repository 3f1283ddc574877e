package main

import (
	"os/exec"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// The documented curl walkthrough verifies its own steps. It runs twice to show that it is
// repeatable.
func TestServe_UnknownOutcomeWalkthrough(t *testing.T) {
	t.Parallel()
	testservice.Tool(t, "curl")
	bash := testservice.Tool(t, "bash")
	s := startServe(t, t.TempDir())
	for range 2 {
		text, err := exec.CommandContext(t.Context(), bash, "../../examples/unknown/walk.sh", s.url).CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
	}
	s.stop()
}
