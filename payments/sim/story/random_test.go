package story

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// randomOverrides returns one to three overrides. Durations are zero, a multiple of the
// default, or a time within the first 50 seconds.
func randomOverrides(r *rand.Rand) []string {
	var set []string
	d := defaultParams()
	fields := d.fields()
	for range 1 + r.IntN(3) {
		f := fields[r.IntN(len(fields))]
		seconds, ok := f.value.(*time.Duration)
		if !ok {
			set = append(set, fmt.Sprintf("%s=%d", f.name, r.IntN(9000)+1))
			continue
		}
		v := Seconds(*seconds).float() * []float64{0, 0.1, 0.5, 0.9, 1.1, 1.5, 2, 3.3, 10}[r.IntN(9)]
		if r.IntN(3) == 0 {
			v = float64(r.IntN(5000)) / 100
		}
		set = append(set, fmt.Sprintf("%s=%.2f", f.name, v))
	}

	return set
}

func TestRun_RandomOverridesMeetExpectations(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	branches := scenarios()
	runs := 400
	if testing.Short() {
		runs = 100
	}

	valid := 0
	for range runs {
		s, set := branches[r.IntN(len(branches))], randomOverrides(r)
		result, err := Run(s.id, set...)
		var misuse *MisuseError
		switch {
		case errors.As(err, &misuse):
			continue
		case err != nil:
			t.Fatalf("%s %v: %v", s.id, set, err)
		}

		valid++
		for _, c := range result.Checks {
			if !c.OK {
				t.Errorf("%s %v: %s: got %s, want %s", s.id, set, c.What, c.Got, c.Want)
			}
		}
	}

	if valid < runs/2 {
		t.Errorf("only %d of %d runs satisfied their branch's constraints", valid, runs)
	}
}
