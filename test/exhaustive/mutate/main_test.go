package main

import (
	"path/filepath"
	"testing"
)

func TestSurvivors_NameMutantsOfThisEngine(t *testing.T) {
	t.Parallel()
	var paths []string
	for _, path := range files {
		paths = append(paths, filepath.Join("../../..", path))
	}
	program, err := instrument(paths)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := explanations(survivors, program.names); err != nil {
		t.Error(err)
	}
}

func TestCompare_RejectsMissingAndStaleExplanations(t *testing.T) {
	t.Parallel()
	for _, fate := range []string{found, survived, unreached} {
		for _, explained := range []bool{false, true} {
			err := compare([]string{"m"}, map[string]string{"m": fate}, map[string]bool{"m": explained})
			if wantError := explained == (fate == found); (err != nil) != wantError {
				t.Errorf("%s, explained: %t: got the error %v", fate, explained, err)
			}
		}
	}
}
