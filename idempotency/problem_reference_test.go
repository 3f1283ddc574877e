package idempotency

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestProblemType_LinksToDocumentedCode(t *testing.T) {
	t.Parallel()
	_, path, _ := strings.Cut(strings.TrimSuffix(ProblemBase, "#"), "/blob/main/")
	reference, err := os.ReadFile("../" + path)
	if err != nil {
		t.Fatal(err)
	}

	for code, kind := range problemKinds {
		section := fmt.Sprintf("### %s\n\n**%d", code, kind.status)
		if !strings.Contains(string(reference), section) {
			t.Errorf("%s has no section for code %q with status %d", path, code, kind.status)
		}
	}
}
