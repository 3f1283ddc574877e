package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// writeReport writes the raw results, the Markdown report and the chart to out.json, out.md and
// out.svg.
func writeReport(out string, r results) error {
	raw, err := json.Marshal(r)
	return errors.Join(
		err,
		os.WriteFile(out+".json", append(raw, '\n'), 0o644),
		os.WriteFile(out+".md", []byte(report(out, r)), 0o644),
		os.WriteFile(out+".svg", []byte(chart(r.scenarios())), 0o644),
	)
}

// report returns the Markdown report: the chart out.svg, the table of results, and each distinct
// command under the conditions in which it ran.
func report(out string, r results) string {
	var b strings.Builder
	done := r.scenarios()
	fmt.Fprintf(&b, "# Benchmark results\n\n![The medians of the table below](%s.svg)\n\n", filepath.Base(out))
	b.WriteString(table(done))

	b.WriteString("\n## Commands and conditions\n")
	commands := map[string][]string{} // by conditions
	for _, s := range done {
		run := r[s.name]
		if !slices.Contains(commands[run.Conditions], run.Command) {
			commands[run.Conditions] = append(commands[run.Conditions], run.Command)
		}
	}

	for _, conditions := range slices.Sorted(maps.Keys(commands)) {
		fmt.Fprintf(&b, "\n%s\n\n", conditions)
		for _, command := range commands[conditions] {
			fmt.Fprintf(&b, "- `%s`\n", command)
		}
	}
	return b.String()
}

// values returns this implementation's result for one metric in each benchmark round. unit is the
// metric's index.
func (c *contender) values(unit int) []float64 {
	var values []float64
	for _, round := range c.rounds {
		if unit < len(round) { // a saved round may predate the metric
			values = append(values, round[unit])
		}
	}
	return values
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func number(v float64) string {
	if v < 100 {
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.0f", v)
}

// ratio returns the median ratio of implementation first's results to c's for one metric, whose
// index is unit. It divides round by round, because the results of one benchmark round were
// measured under the same conditions.
func ratio(first, c *contender, unit int) string {
	if first == c || first.err != nil || c.err != nil {
		return ""
	}

	ratios := first.values(unit)
	for round, v := range c.values(unit) {
		if v == 0 {
			return ""
		}
		ratios[round] /= v
	}
	return fmt.Sprintf("%.2f", median(ratios))
}

// table returns a Markdown table with one row for each scenario, metric and implementation
// (contender). The last two columns compare it with the scenario's first contender and with the
// hand-written one, if there is one.
func table(done []scenario) string {
	var b strings.Builder
	b.WriteString("| Scenario | Contender | Median | Range | First contender ÷ this one | This one ÷ hand-written |\n")
	b.WriteString("|---|---|--:|--:|--:|--:|\n")

	for _, s := range done {
		baseline := slices.IndexFunc(s.contenders, func(c *contender) bool { return c.name == handwritten })
		for unit, name := range s.units {
			label := s.title + ": " + name
			for _, c := range s.contenders {
				cells := "failed | |"
				if v := c.values(unit); c.err == nil {
					if len(v) == 0 {
						continue
					}
					cells = fmt.Sprintf("%s | %s–%s | %s", number(median(v)),
						number(slices.Min(v)), number(slices.Max(v)), ratio(s.contenders[0], c, unit))
				}
				relative := ""
				if baseline >= 0 {
					relative = ratio(c, s.contenders[baseline], unit)
				}
				fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", label, c.name, cells, relative)
				label = "" // only a metric's first row is labeled
			}
		}
	}
	return b.String()
}

const (
	panelColumns = 2
	panelWidth   = 400
	panelHeight  = 160 // for up to five contenders
	barStart     = 160
	barLength    = 170
)

// chart returns an SVG with one bar chart for each scenario that compares our throughput with that of
// other implementations.
func chart(done []scenario) string {
	var body strings.Builder
	panels := 0
	for _, s := range done {
		ours := strings.HasPrefix(s.contenders[0].name, "retryproof")
		if ours && len(s.contenders) > 1 && strings.HasSuffix(s.units[0], "/s") {
			x, y := panels%panelColumns*panelWidth+16, panels/panelColumns*panelHeight+28
			fmt.Fprintf(&body, "<g transform=\"translate(%d %d)\">\n%s</g>\n", x, y, panel(s))
			panels++
		}
	}

	rows := (panels + panelColumns - 1) / panelColumns
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" role="img"
  font-family="system-ui, sans-serif" font-size="12" fill="#1f2328">
<title>Median benchmark results. Each panel has its own scale, starting at zero.</title>
<rect width="100%%" height="100%%" fill="#fff"/>
%s</svg>
`, panelColumns*panelWidth, rows*panelHeight+8, &body)
}

// panel returns the SVG bar chart of a scenario's first metric, with one bar per implementation.
// The first implementation, which is ours, is highlighted.
func panel(s scenario) string {
	var b strings.Builder
	fmt.Fprintf(&b, `<text font-size="14" font-weight="600">%s</text><text y="18" fill="#59636e">%s</text>`+"\n",
		html.EscapeString(s.title), html.EscapeString(s.units[0]))

	medians := make([]float64, len(s.contenders))
	for i, c := range s.contenders {
		if c.err == nil {
			medians[i] = median(c.values(0))
		}
	}

	for i, c := range s.contenders {
		y, color, label, length := 42+22*i, "#8c959f", "failed", 0.0
		if i == 0 {
			color = "#0969da"
		}
		if medians[i] > 0 {
			label, length = number(medians[i]), barLength*medians[i]/slices.Max(medians)
		}
		fmt.Fprintf(&b, `<text y="%d">%s</text>`, y, html.EscapeString(c.name))
		fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%.1f" height="15" fill="%s"/>`, barStart, y-12, length, color)
		fmt.Fprintf(&b, `<text x="%.1f" y="%d">%s</text>`+"\n", barStart+length+6, y, label)
	}
	return b.String()
}
