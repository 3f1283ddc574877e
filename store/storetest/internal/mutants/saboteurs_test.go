package mutants

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store/storetest"
)

// variable names the fault that this process judges.
const variable = "RETRYPROOF_SABOTEUR"

// TestSuite runs the suite over the right driver, and in a process of its own over one with a
// fault.
func TestSuite(t *testing.T) {
	t.Parallel()
	plant := func(*driver) {}
	if name := os.Getenv(variable); name != "" {
		for _, f := range faults {
			if f.name == name {
				plant = f.plant
			}
		}
	}
	storetest.Run(t, storetest.Traits{}, func(*testing.T) storetest.Database {
		return database(right(), plant)
	})
}

// database plants the fault in each process that opens it.
func database(d *driver, plant func(*driver)) storetest.Database {
	plant(d)
	again := func(*testing.T) storetest.Database {
		other := right()
		other.on, other.data = d.on, d.again(d.data)
		return database(other, plant)
	}
	return storetest.Database{DB: d, Within: d.Within, Reopen: again, Second: again}
}

// A suite that rejects fails the test that runs it, so each fault is judged in another process, by
// the one case that is there for it.
func TestSuiteRejectsEveryFault(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			only := "^TestSuite$/^" + strings.ReplaceAll(f.killer, "/", "$/^") + "$"
			cmd := exec.CommandContext(ctx, self, "-test.run="+only, "-test.v", "-test.timeout=50s")
			cmd.Env = append(os.Environ(), variable+"="+f.name)
			out, _ := cmd.CombinedOutput()
			if !strings.Contains(string(out), "--- FAIL: TestSuite/"+f.killer) {
				t.Errorf("%s: got no failure of %s, want one:\n%s", f.fault, f.killer, out)
			}
		})
	}
}
