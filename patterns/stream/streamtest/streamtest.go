// Package streamtest judges who writes a table of results. The crashes that it plays are in results.json, so that
// a writer in another language can play the same: flink/ does.
package streamtest

import (
	_ "embed" // the script
	"encoding/json"
	"slices"
	"testing"
)

//go:embed results.json
var script []byte

// Writer is one process that writes results. A row is a text: merchant, day, currency, total, count. Errors of
// one that was replaced say so.
type Writer interface {
	// Start takes the results over.
	Start(run string, attempt int) error
	// Restore puts them right: checkpoint is what Barrier gave, 0 for none, and state are all rows that it has.
	Restore(checkpoint int64, state []string) error
	Write(rows []string) error
	// Barrier begins a checkpoint, and gives the tag that it stores.
	Barrier(id int64) (checkpoint int64, err error)
}

// Table is a table of results.
type Table interface {
	// Writer gives a process that has not begun yet.
	Writer() Writer
	// Rows are those that others see, sorted.
	Rows() []string
	// Empty loses everything: the results, and who wrote them.
	Empty()
	// Replaced reports whether an error says that a later run writes the results now.
	Replaced(err error) bool
}

// step is one line of the script.
type step struct {
	Writer, Do, Run, Checkpoint string
	Attempt                     int
	ID                          int64
	Rows, State                 []string
	Replaced                    bool
}

// Run plays every script on a table of its own.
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
			p.Errorf("step %d: the table has\n%q, want\n%q", n, got, s.Rows)
		}
	default:
		p.Fatalf("step %d: there is no step %q", n, s.Do)
	}
	if s.Replaced && !p.table.Replaced(err) {
		p.Errorf("step %d: %s %s: got %v, want an error that it was replaced", n, s.Writer, s.Do, err)
	}
	if !s.Replaced && err != nil {
		p.Fatalf("step %d: %s %s: %v", n, s.Writer, s.Do, err)
	}
}
