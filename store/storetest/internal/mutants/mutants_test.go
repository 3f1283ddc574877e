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

// mutantEnv selects the mutant that a child process tests.
const mutantEnv = "RETRYPROOF_MUTANT"

// TestSuite_OnSelectedDriver runs the suite against the correct driver or, in a child process, against a mutant.
func TestSuite_OnSelectedDriver(t *testing.T) {
	t.Parallel()
	mutate := func(*driver) {}
	if name := os.Getenv(mutantEnv); name != "" {
		for _, f := range faults {
			if f.name == name {
				mutate = f.mutate
			}
		}
	}
	storetest.Run(t, storetest.Traits{}, func(*testing.T) storetest.Database {
		return database(newDriver(), mutate)
	})
}

// database applies the mutation to d and to every instance opened from it.
func database(d *driver, mutate func(*driver)) storetest.Database {
	mutate(d)
	reopen := func(*testing.T) storetest.Database {
		other := newDriver()
		other.instance, other.data = d.instance, d.reopen(d.data)
		return database(other, mutate)
	}
	return storetest.Database{DB: d, Within: d.Within, Reopen: reopen, Second: reopen}
}

// A failing case would fail this test too, so each mutant runs in a child process.
func TestSuite_KillsEveryMutant(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it runs the suite once for each mutant; set -short=false")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			only := "^TestSuite_OnSelectedDriver$/^" + strings.ReplaceAll(f.killedBy, "/", "$/^") + "$"
			cmd := exec.CommandContext(ctx, self, "-test.run="+only, "-test.v", "-test.timeout=50s")
			cmd.Env = append(os.Environ(), mutantEnv+"="+f.name)
			out, _ := cmd.CombinedOutput()
			if !strings.Contains(string(out), "--- FAIL: TestSuite_OnSelectedDriver/"+f.killedBy) {
				t.Errorf("%s did not detect that %s:\n%s", f.killedBy, f.description, out)
			}
		})
	}
}
