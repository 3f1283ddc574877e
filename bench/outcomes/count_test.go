package main

import "testing"

func TestCount_ClassifiesCalls(t *testing.T) {
	t.Parallel()
	first := []openCall{{Number: 0}}
	tests := map[string]struct {
		histories []history
		open      []openCall
		want      tally
	}{
		"once":              {[]history{{effects: 1}}, nil, tally{made: 1}},
		"recovered":         {[]history{{effects: 1, cutOff: true}}, nil, tally{made: 1, cutOff: 1}},
		"three times":       {[]history{{effects: 3}}, nil, tally{made: 1, doubled: 1}},
		"dropped":           {[]history{{}}, nil, tally{lost: 1}},
		"discarded":         {[]history{{}}, first, tally{operator: 1}},
		"another is shown":  {[]history{{effects: 1}, {}}, first, tally{made: 1, lost: 1, operator: 1}},
		"doubled and shown": {[]history{{effects: 2}}, first, tally{made: 1, doubled: 1, operator: 1}},
		"yet to land":       {[]history{{effects: 1, underway: true}}, nil, tally{made: 1, underway: 1}},
		"still retried":     {[]history{{}}, []openCall{{Active: true}}, tally{operator: 1, active: 1}},
	}
	for name, test := range tests {
		if got := count(test.histories, test.open); got != test.want {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}
