// Package streamtest is a conformance suite for programs that write a stream job's results table.
// Its crash scenarios are in results.json, so that programs in other languages, such as
// payments/flink, can run them too.
//
// Like the API for driver authors, this package may change in a minor release.
package streamtest

import (
	_ "embed" // for results.json
	"encoding/json"
	"slices"
	"testing"
)

//go:embed results.json
var script []byte

// Writer is the implementation under test: a process that writes a stream job's results. A row is
// formatted as "merchant day currency total count". Once another writer has taken over the table,
// this writer's calls must fail with errors that satisfy Table.Replaced.
type Writer interface {
	// Start makes this writer the owner of the results table, like stream.Results.Start. run
	// identifies one launch of the job, and attempt counts the restarts within it.
	Start(run string, attempt int) error
	// Restore rolls the results table back to a checkpoint. checkpoint is the value that Barrier
	// returned when that checkpoint began, or 0 for none, and state holds all rows of that checkpoint.
	Restore(checkpoint int64, state []string) error
	Write(rows []string) error
	// Barrier marks the start of checkpoint number id and returns the value that identifies it to
	// Restore.
	Barrier(id int64) (checkpoint int64, err error)
}

// Table is the results table that the writers in one test scenario share.
type Table interface {
	// Writer returns a new writer that has not started.
	Writer() Writer
	// Rows returns the rows currently in the results table, sorted.
	Rows() []string
	// Empty deletes all results and all records of earlier writers, as if the table were new.
	Empty()
	// Replaced reports whether err means that another writer has taken over the table.
	Replaced(err error) bool
}

// step is one action of a test scenario in results.json.
type step struct {
	Writer, Do, Run, Checkpoint string
	Attempt                     int
	ID                          int64
	Rows, State                 []string
	Replaced                    bool
}

// Run runs each conformance scenario in results.json as a subtest, on a separate table from open.
func Run(t *testing.T, open func(t *testing.T) Table) {
	var cases []struct {
		Name  string
		Steps []step
	}

	if err := json.Unmarshal(script, &cases); err != nil {
		t.Fatal(err)
	}

	for _, c := range cases {
		t.Run(c.Name, func(t *testing.T) {
			t.Parallel()
			p := play{T: t, table: open(t), writers: map[string]Writer{}, checkpoints: map[string]int64{}}
			for i, s := range c.Steps {
				p.step(i+1, s)
			}
		})
	}
}

type play struct {
	*testing.T
	table       Table
	writers     map[string]Writer
	checkpoints map[string]int64
}

// step performs s, the nth step of a scenario, with the writer that it names. It checks that the step
// succeeds or, if s.Replaced is set, fails because another writer has taken over.
func (p play) step(n int, s step) {
	p.Helper()
	w := p.writers[s.Writer]
	if w == nil && s.Writer != "" {
		w = p.table.Writer()
		p.writers[s.Writer] = w
	}

	var err error
	switch s.Do {
	case "start":
		err = w.Start(s.Run, s.Attempt)
	case "restore":
		err = w.Restore(p.checkpoints[s.Checkpoint], s.State)

	case "write":
		err = w.Write(s.Rows)
	case "barrier":
		p.checkpoints[s.Checkpoint], err = w.Barrier(s.ID)

	case "empty":
		p.table.Empty()
	case "table":
		if got := p.table.Rows(); !slices.Equal(got, s.Rows) {
			p.Errorf("scenario step %d: the results table has rows\n%q, want\n%q", n, got, s.Rows)
		}

	default:
		p.Fatalf("scenario step %d: unknown action %q", n, s.Do)
	}

	if s.Replaced && !p.table.Replaced(err) {
		p.Errorf("scenario step %d: writer %s, action %s: got %v, "+
			"want an error reporting that the writer was replaced (Table.Replaced)",
			n, s.Writer, s.Do, err)
	}
	if !s.Replaced && err != nil {
		p.Fatalf("step %d: %s %s: %v", n, s.Writer, s.Do, err)
	}
}
