package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// results holds the raw measurements by benchmark scenario. They are saved in a file beside the
// report, so that rerunning some scenarios (-only) keeps the measurements of the others.
type results map[string]result

type result struct {
	Command    string `json:"command"`
	Conditions string `json:"conditions"`
	// Rounds holds the measurements, indexed by implementation name, benchmark round and metric.
	// Implementations that failed are omitted.
	Rounds map[string][][]float64 `json:"rounds"`
}

// loadResults reads the results of earlier runs. It returns none if the file does not exist.
func loadResults(path string) (results, error) {
	saved := results{}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return saved, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w; delete it to start a new report", path, err)
	}
	return saved, nil
}

// record replaces the saved results of scenario s with those just measured, except for the
// implementations that failed.
func (r results) record(s scenario, o options) {
	rounds := map[string][][]float64{}
	for _, c := range s.contenders {
		if c.err == nil {
			rounds[c.name] = c.rounds
		}
	}
	r[s.name] = result{Command: o.command(), Conditions: o.conditions(), Rounds: rounds}
}

// scenarios returns the benchmark scenarios that have saved results, with the measurements filled
// in.
func (r results) scenarios() []scenario {
	done := slices.DeleteFunc(scenarios(), func(s scenario) bool { return r[s.name].Rounds == nil })
	for _, s := range done {
		for _, c := range s.contenders {
			if c.rounds = r[s.name].Rounds[c.name]; c.rounds == nil {
				c.err = errors.New("failed")
			}
		}
	}
	return done
}
