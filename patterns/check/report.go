package check

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// Severity classifies a finding.
type Severity string

const (
	// Error means that an operation can be duplicated or lost.
	Error Severity = "error"
	// Warn means wasted time or work, spurious alerts, or a rule that could not be checked.
	Warn Severity = "warn"
)

// Stable rule codes. Each comment states the condition that the rule requires or reports.
const (
	CodeRetryHorizon    = "retry-horizon"     // guard retention ≥ retry horizon
	CodeGuardMemory     = "guard-memory"      // the key is still retained when the last retry starts
	CodeClientTimeout   = "client-timeout"    // deadline + wait before the timestamp < client timeout
	CodeNotStated       = "not-stated"        // a required value is missing
	CodeInvalid         = "invalid"           // a value is out of range
	CodeLease           = "lease"             // the lease covers the deadline
	CodeClockMargin     = "clock-margin"      // the margin covers the clock skew
	CodeResponseTTL     = "response-ttl"      // a stored response outlives its request's lease
	CodeShedding        = "shedding"          // shedding comes before the deadline
	CodeBalancerTimeout = "balancer-timeout"  // the balancer waits for the deadline
	CodePSPTimeout      = "psp-timeout"       // provider calls end within the lease
	CodePSPWindow       = "psp-window"        // the provider retains a key while it is retried
	CodePSPWindowMargin = "psp-window-margin" // the last retry arrives within that window
	CodeResolverLease   = "resolver-lease"    // a lookup ends within its lease
	CodeResolverRate    = "resolver-rate"     // recovery leaves capacity for live requests
	CodeRelayLease      = "relay-lease"       // a send ends within its lease
	CodeRelayWindow     = "relay-window"      // the queue deduplicates a resend after a relay crash
	CodeWindowOnly      = "window-only"       // consumers have an inbox
	CodeInboxRetention  = "inbox-retention"   // the inbox retains IDs as long as the queue retains messages
	CodeRedelivery      = "redelivery"        // a message is redelivered before it expires
	CodeVisibility      = "visibility"        // a message is handled before it is redelivered
	CodeCacheEviction   = "cache-eviction"    // deduplication records are never evicted
)

// Result is one evaluated rule.
type Result struct {
	// Code identifies the rule.
	Code string `json:"code"`
	// Formula is the required condition, written with the configuration file's field names.
	Formula string `json:"formula"`
	// Numbers is Formula with the values in place of the names.
	Numbers string `json:"numbers"`
}

// Finding is a rule that failed or could not be checked.
type Finding struct {
	// Severity is [Error] or [Warn].
	Severity Severity `json:"severity"`
	Result
	// Impact describes the consequence and, where possible, the fix.
	Impact string `json:"harm"`
	// Page is the URL of the rule's documentation.
	Page string `json:"page"`
}

// Page returns the URL that explains the finding with this code and how to fix it.
func Page(code string) string {
	return "https://github.com/retryproof/retryproof/blob/main/docs/findings.md#" + code
}

// Error formats the finding on one line.
func (f Finding) Error() string {
	return fmt.Sprintf("%s: %s fails: %s: %s", f.Code, f.Formula, f.Numbers, f.Impact)
}

// Report is the result of checking a [Config].
type Report struct {
	// Findings are ordered from the client to the consumer.
	Findings []Finding `json:"findings"`
	// Passed lists the rules that passed.
	Passed []Result `json:"held"`
	// NotDescribed lists the sections that were omitted and therefore not checked.
	NotDescribed []string `json:"not_described"`
}

// Errors returns the findings with severity [Error].
func (r Report) Errors() []Finding {
	var out []Finding
	for _, f := range r.Findings {
		if f.Severity == Error {
			out = append(out, f)
		}
	}
	return out
}

// Validate joins every [Finding] with severity [Error] into one error. Use [Config.Report] to get
// warnings too.
func (c Config) Validate() error {
	var errs []error
	for _, f := range c.Report().Errors() {
		errs = append(errs, f)
	}
	return errors.Join(errs...)
}

// Report evaluates all rules. If any value is invalid, only the invalid values are reported.
func (c Config) Report() Report {
	b := &builder{report: Report{Findings: []Finding{}, Passed: []Result{}, NotDescribed: []string{}}}
	for hop, section := range reflect.ValueOf(c).Fields() {
		if section = reflect.Indirect(section); section.IsValid() {
			b.invalid(hop.Tag.Get("json"), section)
		} else {
			b.report.NotDescribed = append(b.report.NotDescribed, hop.Tag.Get("json"))
		}
	}

	if len(b.report.Findings) > 0 {
		b.report.NotDescribed = []string{}
		return b.report
	}

	b.c = c.withDefaults()
	b.retention()
	b.arrival()
	b.server()
	b.psp()
	b.queue()
	b.cache()
	return b.report
}

// builder accumulates a report.
type builder struct {
	c      Config
	report Report
}

func (b *builder) find(s Severity, code, formula, numbers, impact string) {
	b.report.Findings = append(b.report.Findings, Finding{
		s, Result{code, formula, numbers}, impact, Page(code),
	})
}

// invalid reports the out-of-range values in one section.
func (b *builder) invalid(hop string, section reflect.Value) {
	const impact = "the value is out of range"
	for f, v := range section.Fields() {
		field, enum := hop+"."+f.Tag.Get("json"), f.Tag.Get("enum")
		switch {
		case v.Kind() == reflect.String && v.String() != "" &&
			!slices.Contains(strings.Split(enum, ","), v.String()):
			b.find(Error, CodeInvalid, field+" is one of "+enum, strconv.Quote(v.String()), impact)
		case v.Type() == reflect.TypeFor[time.Duration]() && v.Int() < 0:
			b.find(Error, CodeInvalid, field+" > 0", time.Duration(v.Int()).String(), impact)
		case v.Kind() == reflect.Float64 && !(v.Float() >= 0 && v.Float() <= math.MaxFloat64):
			b.find(Error, CodeInvalid, field+" > 0", decimal(v.Float()), impact)
		}
	}
}

// term is one setting in a formula.
type term struct {
	field string
	value time.Duration
}

// side is a sum of terms on one side of a comparison.
type side []term

func (s side) expression() string {
	return s.join(func(t term) string { return t.field })
}

// numbers formats the values, such as "5s + 20ms = 5.02s".
func (s side) numbers() string {
	out := s.join(func(t term) string { return deadline.FormatDuration(t.value) })
	if len(s) > 1 {
		out += " = " + deadline.FormatDuration(s.sum())
	}
	return out
}

func (s side) join(show func(term) string) string {
	parts := make([]string, 0, len(s))
	for _, t := range s {
		parts = append(parts, show(t))
	}
	return strings.Join(parts, " + ")
}

// unstated reports whether any term is missing.
func (s side) unstated() bool {
	return slices.ContainsFunc(s, func(t term) bool { return t.value == 0 })
}

// sum adds the terms, saturating at deadline.Forever.
func (s side) sum() time.Duration {
	var total time.Duration
	for _, t := range s {
		if t.value > deadline.Forever-total {
			return deadline.Forever
		}
		total += t.value
	}
	return total
}

// formula is the rule "left op right". A zero term is a missing value.
type formula struct {
	code     string
	severity Severity
	left     side
	op       string // one of ≥ > <
	right    side
	impact   string
	// fails, if set, replaces the comparison with the check that package deadline applies.
	fails func() bool
}

// failing maps each operator to its negation.
var failing = map[string]string{"≥": "<", ">": "≤", "<": "≥"}

func (f formula) holds() bool {
	switch {
	case f.fails != nil:
		return !f.fails()
	case f.op == "≥":
		return f.left.sum() >= f.right.sum()
	case f.op == ">":
		return f.left.sum() > f.right.sum()
	}
	return f.left.sum() < f.right.sum()
}

// evaluate evaluates f and records the result.
func (b *builder) evaluate(f formula) {
	expression := f.left.expression() + " " + f.op + " " + f.right.expression()
	var missing []string
	for _, t := range slices.Concat(f.left, f.right) {
		if t.value == 0 {
			missing = append(missing, t.field)
		}
	}

	switch {
	case len(missing) > 0:
		b.find(Warn, CodeNotStated, expression, strings.Join(missing, " and ")+" not stated",
			f.code+" was not checked")
	case f.holds():
		b.report.Passed = append(b.report.Passed, Result{
			f.code, expression, f.left.numbers() + " " + f.op + " " + f.right.numbers(),
		})
	default:
		b.find(f.severity, f.code, expression,
			f.left.numbers()+" "+failing[f.op]+" "+f.right.numbers(), f.impact)
	}
}

func decimal(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }
