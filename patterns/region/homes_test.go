package region_test

import (
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/patterns/region"
)

func TestHomes_SpreadEvenlyAndMoveMinimally(t *testing.T) {
	t.Parallel()
	two, three := region.Homes{Regions: []string{"R1", "R2"}}, region.Homes{Regions: []string{"R3", "R2", "R1"}}
	at := map[string]int{}
	const callers = 30_000
	for i := range callers {
		caller := fmt.Sprint("u", i)
		before, after := two.Of(caller), three.Of(caller)
		if at[after]++; after != before && after != "R3" {
			t.Fatalf("%s: got moved from %s to %s, want R3 or no move", caller, before, after)
		}
	}

	for _, name := range three.Regions {
		if got := at[name]; got < callers/3-500 || got > callers/3+500 { // six standard deviations
			t.Errorf("%s: got %d callers, want about %d", name, got, callers/3)
		}
	}
}

// Implementations in other languages, such as an edge router, depend on these values.
func TestHomes_HashIsStable(t *testing.T) {
	t.Parallel()
	homes := region.Homes{Regions: []string{"R1", "R2"}, Table: map[string]string{"u3": "R9"}}
	for caller, want := range map[string]string{"u1": "R2", "u2": "R1", "u3": "R9", "": "R2"} {
		if got := homes.Of(caller); got != want {
			t.Errorf("%q: got %s, want %s", caller, got, want)
		}
	}
	if got := (region.Homes{}).Of("u1"); got != "" {
		t.Errorf("without Regions: got %q, want no home", got)
	}
}
