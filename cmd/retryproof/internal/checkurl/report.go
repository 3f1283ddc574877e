package checkurl

import (
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/patterns/check"
)

// Outcomes of the whole check: pass, fail or inconclusive. A single experiment can also have the
// outcomes warn, skipped and incomplete: it found nothing, but could not try all of its cases.
const (
	outcomePass         = "pass"
	outcomeFail         = "fail"
	outcomeInconclusive = "inconclusive"
	outcomeWarn         = "warn"
	outcomeSkipped      = "skipped"
	outcomeIncomplete   = "incomplete"
)

// errNotRun is the result of each remaining experiment after a fatal error has stopped the check.
var errNotRun = errors.New("not run")

// notSelected is the reason that the report gives for not running an experiment that --only or
// --skip excludes.
const notSelected = "not selected"

// gap is an entry in the report's "not tested" section: an experiment, or part of one, that did not
// run, and why.
type gap struct {
	Code string `json:"code,omitempty"`
	What string `json:"reason"`
	// Flag is the command-line flag that the user must add for the skipped test to run. It is empty
	// if the test does not apply to this API.
	Flag string `json:"flag,omitempty"`
}

func (g gap) String() string {
	if g.Flag == "" {
		return g.What
	}
	return g.What + "; use " + g.Flag
}

// result is the outcome of one experiment.
type result struct {
	experiment
	Outcome string `json:"outcome"`
	// Page is the URL of the documentation that explains this experiment's failure and its fix.
	Page string `json:"page"`
	// Severity is the severity (error or warning) of the defect that the experiment found. It is
	// empty if there was none.
	Severity check.Severity `json:"severity,omitempty"`
	// Observed describes what the server did wrong in this experiment.
	Observed string `json:"observed,omitempty"`
	// Flag is the flag that makes the checker accept the observed difference, if that is intended.
	Flag string `json:"flag,omitempty"`
	// Skipped is the reason the experiment, or a part of it, did not run.
	Skipped string `json:"skipped,omitempty"`
	// Inconclusive is the reason the experiment neither passed nor failed.
	Inconclusive string `json:"inconclusive,omitempty"`
	// Notes describe behaviour that is unusual but correct.
	Notes []string `json:"notes,omitempty"`

	gaps []gap
}

// replayUnchanged is the fix for a retry that returns the right record in a different response.
const replayUnchanged = "store the status, body and Location of the first response, and replay them unchanged"

// newResult builds the result of experiment e from its run t, which ended with err. It reports one
// finding at most: the one in err, or else the fields that a retry changed, or else the first
// warning. Any other error makes the experiment inconclusive.
func newResult(e experiment, t *trial, err error) result {
	r := result{experiment: e, Outcome: outcomePass, Page: check.Page(e.Code), Notes: t.notes, gaps: t.gaps}

	f, _ := errors.AsType[*finding](err)
	if f == nil && err != nil {
		r.Outcome, r.Inconclusive = outcomeInconclusive, err.Error()
	}
	if f == nil && t.alteration != nil {
		f, r.Fix = t.alteration, replayUnchanged
		f.observed, f.flag = "a retry changed "+strings.Join(t.altered, ", ")+": "+f.observed, ignoreFlag(t.altered)
	}
	if f == nil && err == nil && len(t.warnings) > 0 {
		f = t.warnings[0]
	}

	if f != nil {
		r.Severity, r.Observed, r.Impact, r.Flag = f.severity, f.observed, cmp.Or(f.impact, e.Impact), f.flag
		if f.severity == check.Error {
			r.Outcome = outcomeFail
		} else if err == nil {
			r.Outcome = outcomeWarn
		}
	}
	if r.Outcome == outcomePass && len(t.gaps) > 0 {
		r.Outcome = outcomeIncomplete
		r.Skipped = t.gaps[0].String()
	}
	return r
}

// report is the result of one "check url" command: the overall outcome, each experiment's result,
// and what was not tested.
type report struct {
	URL     string `json:"url"`
	Outcome string `json:"outcome"`
	// Reason explains an inconclusive outcome, or why a failed run stopped early.
	Reason    string   `json:"reason,omitempty"`
	Baseline  string   `json:"baseline,omitempty"`
	Requests  int64    `json:"requests"`
	CountedBy string   `json:"counted_by"`
	Results   []result `json:"results"`
	NotTested []gap    `json:"not_tested"`

	failed  []string // the names of the experiments that make the check fail
	printed int      // how many of Results the progress output has already covered
}

func (r *report) add(res result) {
	r.Results = append(r.Results, res)
	for _, g := range res.gaps {
		g.Code = res.Code
		r.NotTested = append(r.NotTested, g)
	}
}

// skip lists an experiment in the report's "not tested" section. Unless --only or --skip excluded
// the experiment, it also gets a result with the outcome "skipped".
func (r *report) skip(e experiment, why gap, selected bool) {
	why.Code = e.Code
	r.NotTested = append(r.NotTested, why)
	if selected {
		r.add(result{experiment: e, Outcome: outcomeSkipped, Page: check.Page(e.Code), Skipped: why.String()})
	}
}

// codes returns the names of the experiments that ended with the given outcome.
func (r *report) codes(outcome string) (codes []string) {
	for _, res := range r.Results {
		if res.Outcome == outcome {
			codes = append(codes, res.Code)
		}
	}
	return codes
}

// finish completes the report and sets its overall outcome: pass, fail or inconclusive. stopped is
// the error that ended the check early, if any.
func (r *report) finish(p *prober, stopped error) {
	r.Requests = p.sent.Load()
	if p.sample.status != 0 {
		r.Baseline = p.summary()
	}
	if p.counter.kind == noCounter {
		r.NotTested = append(r.NotTested, gap{
			What: "duplicate side effects that do not show in the responses",
			Flag: "--count or --count-command",
		})
	}

	switch undecided := r.codes(outcomeInconclusive); {
	case stopped != nil:
		r.Reason = stopped.Error()
	case len(undecided) > 0:
		r.Reason = "these idempotency tests neither passed nor failed: " + strings.Join(undecided, ", ")
	case len(r.codes(outcomeSkipped)) == len(r.Results):
		r.Reason = "none of the selected idempotency tests could run"
	}

	r.failed = r.codes(outcomeFail)
	if p.strict {
		r.failed = append(r.failed, r.codes(outcomeWarn)...)
	}

	switch {
	case len(r.failed) > 0:
		r.Outcome = outcomeFail
	case r.Reason != "":
		r.Outcome = outcomeInconclusive
	default:
		r.Outcome = outcomePass
	}
}

// err returns the error that determines the command's exit code: nil if the API passed, a plain
// error if it failed, and a [cli.InconclusiveError] if the check could not decide.
func (r *report) err() error {
	switch r.Outcome {
	case outcomeFail:
		return fmt.Errorf("check url: %s: %s", r.URL, strings.Join(r.failed, ", "))
	case outcomeInconclusive:
		return cli.Inconclusivef("check url: inconclusive: %s (%d requests were sent)", r.Reason, r.Requests)
	}
	return nil
}

// print writes the report in the given format. As text, it omits the results that were already
// printed as progress.
func (r *report) print(out cli.Output, format string) error {
	switch format {
	case "json":
		return out.JSON(r)
	case "junit":
		return r.printJUnit(out.Stdout)
	}

	w := out.Stdout
	r.printNew(w)
	if r.Baseline == "" { // no experiment ran, and the error explains why
		return nil
	}

	fmt.Fprintln(w, "\nnot tested:")
	var unselected []string
	for _, g := range r.NotTested {
		if g.What == notSelected {
			unselected = append(unselected, g.Code)
			continue
		}
		fmt.Fprintf(w, "  %-16s %s\n", cmp.Or(g.Code, "all"), clip.Line(g.String()))
	}
	if len(unselected) > 0 {
		fmt.Fprintf(w, "  %-16s use --only %s\n", notSelected, strings.Join(unselected, ","))
	}
	if len(r.NotTested) == 0 {
		fmt.Fprintln(w, "  nothing")
	}

	fmt.Fprintf(w, "\n%s: %d requests; side effects counted by %s\n", r.URL, r.Requests, r.CountedBy)
	fmt.Fprintf(w, "baseline: %s\n", clip.Line(r.Baseline))
	fmt.Fprintf(w, "findings: %d errors, %d warnings\n", len(r.codes(outcomeFail)), len(r.codes(outcomeWarn)))
	fmt.Fprintf(w, "result: %s\n", r.Outcome)
	return nil
}

// printNew prints the results that were added since the last call.
func (r *report) printNew(w io.Writer) {
	for _, res := range r.Results[r.printed:] {
		if res.Outcome == outcomeSkipped || res.Inconclusive == errNotRun.Error() {
			continue
		}

		fmt.Fprintf(w, "%-8s %s\n", cmp.Or(string(res.Severity), res.Outcome), res.Code)
		detail := func(label, text string) { fmt.Fprintf(w, "         %-9s %s\n", label, clip.Line(text)) }
		if res.Severity != "" {
			detail("sent:", res.Sent)
			detail("observed:", res.Observed)
			detail("impact:", res.Impact)
			detail("fix:", res.Fix)
			detail("details:", res.Page)
			detail("source:", res.Source)
		}
		if res.Flag != "" {
			detail("or:", "if the difference is intended, pass "+res.Flag)
		}
		if res.Inconclusive != "" {
			detail("reason:", res.Inconclusive)
		}
		for _, note := range res.Notes {
			detail("note:", note)
		}
	}

	r.printed = len(r.Results)
}

// printJUnit writes a JUnit XML test suite, in which an inconclusive experiment is an error.
func (r *report) printJUnit(w io.Writer) error {
	type message struct {
		Text string `xml:"message,attr"`
	}

	type testcase struct {
		Name    string   `xml:"name,attr"`
		Failure *message `xml:"failure,omitempty"`
		Error   *message `xml:"error,omitempty"`
		Skipped *message `xml:"skipped,omitempty"`
		Out     string   `xml:"system-out,omitempty"`
	}

	suite := struct {
		XMLName  xml.Name   `xml:"testsuite"`
		Name     string     `xml:"name,attr"`
		Tests    int        `xml:"tests,attr"`
		Failures int        `xml:"failures,attr"`
		Errors   int        `xml:"errors,attr"`
		Skipped  int        `xml:"skipped,attr"`
		Cases    []testcase `xml:"testcase"`
	}{Name: "retryproof check url", Tests: len(r.Results)}

	for _, res := range r.Results {
		t, summary := testcase{Name: res.Code}, res.Observed+": "+res.Impact+"; "+res.Page
		outcome := res.Outcome
		if slices.Contains(r.failed, res.Code) { // includes warnings under --strict
			outcome = outcomeFail
		}

		switch outcome {
		case outcomeSkipped, outcomeIncomplete:
			suite.Skipped++
			t.Skipped = &message{res.Skipped}
		case outcomeFail:
			suite.Failures++
			t.Failure = &message{summary}
		case outcomeInconclusive:
			suite.Errors++
			t.Error = &message{res.Inconclusive}
			if res.Inconclusive == errNotRun.Error() {
				t.Error.Text += ": " + r.Reason
			}
		case outcomeWarn: // JUnit has no warnings
			t.Out = summary
		}

		suite.Cases = append(suite.Cases, t)
	}

	e := xml.NewEncoder(w)
	e.Indent("", "  ")
	return errors.Join(e.Encode(suite), e.Close())
}
