package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// unfinished is the time of a trial that did not finish.
const unfinished = -1

// A figure is one number of an outcome.
type figure func(outcome) int

func cutOff(o outcome) int           { return o.cutOff }
func doubled(o outcome) int          { return o.doubled }
func lost(o outcome) int             { return o.lost }
func leftToOperator(o outcome) int   { return o.operator }
func waitingAtRestart(o outcome) int { return o.waiting }

// seconds returns how long the trial took, or the marker unfinished.
func seconds(o outcome) int {
	if !o.finished() {
		return unfinished
	}
	return int(o.took.Round(time.Second).Seconds())
}

// A table has the results of one scenario.
type table struct {
	scenario
	rows []row
}

type row struct {
	cell
	runs []outcome
}

// report returns the results as Markdown. outcomes has the completed trials of each cell, out of
// the planned number of runs.
func report(cells []cell, outcomes [][]outcome, planned int) string {
	var tables []table
	var trials, lostCalls int
	for i, c := range cells {
		if len(outcomes[i]) == 0 {
			continue
		}
		if len(tables) == 0 || tables[len(tables)-1].scenario != c.scenario {
			tables = append(tables, table{scenario: c.scenario})
		}
		last := &tables[len(tables)-1]
		last.rows = append(last.rows, row{c, outcomes[i]})

		for _, o := range outcomes[i] {
			trials++
			lostCalls += o.lost
		}
	}

	out := &strings.Builder{}
	out.WriteString("## Results\n\nEach column has the figure of every run.\n")
	for _, t := range tables {
		t.write(out)
	}

	out.WriteString("\n## Summary\n\nMedian of calls **doubled / left to an operator**. ")
	out.WriteString("A dash means not run.\n")
	writeSummary(out, tables, planned)
	fmt.Fprintf(out, "\nCalls lost in all %d trials: %d.\n", trials, lostCalls)
	return out.String()
}

// write writes the scenario's Markdown table, with a row per library and every run's figures.
func (t table) write(out *strings.Builder) {
	fmt.Fprintf(out, "\n### %s\n\n%s. %d calls.\n\n", t.scenario, t.drill.faults, t.drill.calls)
	writeLine(out, "Library", "Settings", "Replies cut off", "Doubled", "Lost",
		"Left to an operator", "Waiting at the restart", "Seconds to finish")
	out.WriteString("|---|---|--:|--:|--:|--:|--:|--:|\n")

	for _, r := range t.rows {
		line := []string{r.name, r.library.settings()}
		for _, f := range []figure{cutOff, doubled, lost, leftToOperator, waitingAtRestart, seconds} {
			line = append(line, formatFigures(r.figures(f)))
		}
		writeLine(out, line...)
	}
}

// writeSummary writes a Markdown table with a row per scenario and a column per library. planned is
// the number of runs that each should have.
func writeSummary(out *strings.Builder, tables []table, planned int) {
	out.WriteString("\n")
	writeLine(out, append([]string{"Fault", "Provider", "Calls"}, contenders...)...)
	fmt.Fprintf(out, "|---|---|--:|%s\n", strings.Repeat("--:|", len(contenders)))

	for _, t := range tables {
		line := []string{t.drill.faults, t.offer.String(), strconv.Itoa(t.drill.calls)}
		for _, name := range contenders {
			line = append(line, t.summarize(name, planned))
		}
		writeLine(out, line...)
	}
}

// summarize returns a contender's medians, with a note if some of its trials failed to run.
func (t table) summarize(name string, planned int) string {
	i := slices.IndexFunc(t.rows, func(r row) bool { return r.name == name })
	if i < 0 {
		return "–"
	}
	r := t.rows[i]

	text := fmt.Sprintf("%d / %d", r.median(doubled), r.median(leftToOperator))
	if len(r.runs) < planned {
		text += fmt.Sprintf(" (%d of %d runs)", len(r.runs), planned)
	}
	return text
}

func (r row) figures(f figure) []int {
	values := make([]int, len(r.runs))
	for i, o := range r.runs {
		values[i] = f(o)
	}
	return values
}

// median takes the higher of two middle figures.
func (r row) median(f figure) int {
	values := r.figures(f)
	slices.Sort(values)
	return values[len(values)/2]
}

func writeLine(out *strings.Builder, columns ...string) {
	fmt.Fprintf(out, "| %s |\n", strings.Join(columns, " | "))
}

func formatFigures(values []int) string {
	texts := make([]string, len(values))
	for i, value := range values {
		texts[i] = strconv.Itoa(value)
		if value == unfinished {
			texts[i] = "unfinished"
		}
	}
	return strings.Join(texts, ", ")
}

func formatDuration(d time.Duration) string {
	if d >= time.Hour {
		return fmt.Sprintf("%g h", d.Hours())
	}
	return fmt.Sprintf("%g s", d.Seconds())
}
