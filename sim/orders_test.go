package sim_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/sim"
)

func runOrders(t *testing.T, seed uint64) sim.Result {
	t.Helper()
	plan := sim.PlanOf(seed)
	plan.Workload = sim.WorkloadOrders

	result, err := sim.Run(plan)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestOrders_NoViolations(t *testing.T) {
	t.Parallel()
	seeds := uint64(200)
	if os.Getenv(envBug) != "" {
		seeds = 5000 // the search ends at the first violation
	}

	var counts sim.Counts
	for seed := range seeds {
		result := runOrders(t, seed+1)
		if result.Violation != nil {
			t.Fatal(result.Violation)
		}
		counts.Add(result.Counts)
	}

	if min(counts.Crashes, counts.LostCommits, counts.Replays, counts.Resolved, counts.InboxDuplicates) == 0 {
		t.Errorf("a recovery path was never exercised: %+v", counts)
	}
}

func TestOrders_Deterministic(t *testing.T) {
	t.Parallel()
	for seed := range uint64(10) {
		if a, b := runOrders(t, seed), runOrders(t, seed); a.Hash != b.Hash {
			t.Errorf("seed %d: got traces %s and %s", seed, a.Hash, b.Hash)
		}
	}
}

// envBug selects one of libraryBugs in a binary that contains them all, which saves recompiling.
const envBug = "RETRYPROOF_PLANTED_BUG"

// libraryBugs are source edits that reintroduce defects. Each inserts code before the only occurrence
// of an anchor. BUG is true while the bug is selected.
var libraryBugs = []struct{ name, file, anchor, code, rule string }{
	{
		name:   "redirect-rolls-back",
		file:   "idempotency/tx.go",
		anchor: "case handlerErr != nil:",
		code:   "case BUG && rec.status/100 == 3: return storedResponse{}, rollback(errRollback)",
		rule:   sim.ViolationLostEffect,
	},
	{
		name:   "redirect-rolls-back", // and the client still receives it
		file:   "idempotency/tx.go",
		anchor: "case t.handlerRejected(err):",
		code:   "case BUG && errors.Is(err, errRollback): t.rec.deliverUnstored()",
	},
	{
		name:   "put-ignores-key",
		file:   "internal/httpx/header.go",
		anchor: "switch strings.ToUpper(method) {",
		code:   "if BUG && method == http.MethodPut { return true }",
		rule:   sim.ViolationDoubleEffect,
	},
	{
		name:   "delete-ignores-key",
		file:   "internal/httpx/header.go",
		anchor: "switch strings.ToUpper(method) {",
		code:   "if BUG && method == http.MethodDelete { return true }",
		rule:   sim.ViolationDoubleEffect,
	},
	{
		name:   "retry-erases-unknown",
		file:   "internal/backoff/retry.go",
		anchor: "err := attempt()",
		code:   "if BUG { unknown = nil }",
		rule:   sim.ViolationFalseNotDone,
	},
	{
		name:   "read-back-erases-unknown",
		file:   "once.go",
		anchor: "return nil, cause",
		code:   "if BUG && err != nil { return nil, err }",
		rule:   sim.ViolationFalseNotDone,
	},
	{
		name:   "crashed-job-reruns",
		file:   "internal/engine/resolver.go",
		anchor: "g.State, g.UpdatedAt = Unknown, now",
		code:   "if BUG && g.State == Pending { first = true }",
		rule:   sim.ViolationDoubleEffect,
	},
	{
		name:   "lossy-decoding",
		file:   "internal/codec/lossless.go",
		anchor: "again, err := marshal()",
		code:   "if BUG { return nil }",
		rule:   sim.ViolationWrongAmount,
	},
}

func TestOrders_CatchesLibraryBugs(t *testing.T) {
	t.Parallel()
	overlay := writeOverlay(t) // always, so that a stale anchor fails early
	if os.Getenv("RETRYPROOF_TEST_MUTATION") == "" {
		t.Skip("recompiles the library; set RETRYPROOF_TEST_MUTATION=1 or run scripts/test.sh --only mutation")
	}

	binary := filepath.Join(t.TempDir(), "sim.test")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", binary)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	explore := func(bug string) ([]byte, error) {
		command := exec.CommandContext(t.Context(), binary, "-test.run=^TestOrders_NoViolations$")
		command.Env = append(os.Environ(), envBug+"="+bug)
		return command.CombinedOutput()
	}

	if output, err := explore(""); err != nil {
		t.Fatalf("with no bug selected: %v\n%s", err, output)
	}
	for _, bug := range libraryBugs {
		if bug.rule == "" {
			continue
		}
		output, _ := explore(bug.name)
		violation := regexp.MustCompile(`seed \d+: ` + bug.rule + ` .*`).Find(output)
		if violation == nil {
			t.Errorf("%s: want a %s violation, got:\n%s", bug.name, bug.rule, output)
		}
		t.Logf("%s: %s", bug.name, violation)
	}
}

// writeOverlay applies libraryBugs to copies of the sources, and returns the file for go build -overlay.
func writeOverlay(t *testing.T) string {
	t.Helper()
	write := func(data []byte) string {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	sources, replace := map[string]string{}, map[string]string{}
	for _, bug := range libraryBugs {
		path := filepath.Join("..", bug.file)
		if sources[path] == "" {
			data, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			sources[path] = strings.Replace(string(data), "import (", `import ( bugenv "os"`, 1)
		}
		if n := strings.Count(sources[path], bug.anchor); n != 1 {
			t.Fatalf("%s has %d occurrences of %q, want 1; update libraryBugs", bug.file, n, bug.anchor)
		}

		code := strings.Replace(bug.code, "BUG", fmt.Sprintf("bugenv.Getenv(%q) == %q", envBug, bug.name), 1)
		sources[path] = strings.Replace(sources[path], bug.anchor, code+"\n"+bug.anchor, 1)
		replace[path] = write([]byte(sources[path]))
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	return write(overlay)
}
