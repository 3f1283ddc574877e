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

// Severity is how serious a [Finding] is: [Error] or [Warn].
type Severity string

const (
	// Error is the [Severity] of settings that are invalid, or under which an operation can be
	// duplicated, lost or left unfinished.
	Error Severity = "error"
	// Warn is the [Severity] of settings that waste time or work or cause spurious alerts, and of
	// rules that could not be checked.
	Warn Severity = "warn"
)

// Stable codes that identify rules and findings in a [Report].
const (
	// CodeRetryHorizon identifies the rule that requires the server to recognize duplicates for as
	// long as clients retry.
	CodeRetryHorizon = "retry-horizon"
	// CodeGuardMemory identifies the rule that requires an idempotency key to be retained until the
	// last retry starts to run, which can be up to the server's deadline after it arrives.
	CodeGuardMemory = "guard-memory"
	// CodeClientTimeout identifies the rule that requires that no request can start after its
	// client has timed out.
	CodeClientTimeout = "client-timeout"
	// CodeNotStated identifies a finding about a rule that was not checked because a setting is
	// missing.
	CodeNotStated = "not-stated"
	// CodeInvalid identifies a finding about a setting that is out of range.
	CodeInvalid = "invalid"
	// CodeLease identifies the rule that requires a request's lease on its key to be finite and to
	// last at least until the request's deadline.
	CodeLease = "lease"
	// CodeClockMargin identifies the rule that requires the delay before an expired lease is taken
	// over to be at least the maximum clock skew.
	CodeClockMargin = "clock-margin"
	// CodeResponseTTL identifies the rule that requires a response to be stored for replay at least
	// as long as the request's lease on its idempotency key, plus the margin for clock skew.
	CodeResponseTTL = "response-ttl"
	// CodeShedding identifies the rule that requires the limit on a request's time in the server's
	// queue (Server.ShedAfter) to be shorter than the server's deadline. Otherwise load shedding
	// has no effect.
	CodeShedding = "shedding"
	// CodeBalancerTimeout identifies the rule that requires the load balancer's timeout to exceed
	// the server's deadline.
	CodeBalancerTimeout = "balancer-timeout"
	// CodePSPTimeout identifies the rule that requires a call to the external provider to end
	// before the request that made it loses its lease on the idempotency key.
	CodePSPTimeout = "psp-timeout"
	// CodePSPWindow identifies the rule that requires the provider to retain an idempotency key for
	// as long as the call is retried.
	CodePSPWindow = "psp-window"
	// CodePSPWindowMargin identifies the rule that requires the last retry of a call to reach the
	// provider before the provider expires its idempotency key.
	CodePSPWindowMargin = "psp-window-margin"
	// CodeResolverLease identifies the rule that requires a status query to the provider to end
	// before the lease of the querying process does.
	CodeResolverLease = "resolver-lease"
	// CodeResolverRate identifies the rule that requires the background lookups of unknown outcomes
	// to leave at least half of the provider's rate limit for new requests.
	CodeResolverRate = "resolver-rate"
	// CodeRelayLease identifies the rule that requires the outbox relay's lease on a batch to be
	// finite and to outlast a send.
	CodeRelayLease = "relay-lease"
	// CodeRelayWindow identifies the rule that requires the queue's deduplication window to be long
	// enough to drop the duplicate when an event is sent again after the outbox relay crashes.
	CodeRelayWindow = "relay-window"
	// CodeWindowOnly identifies a finding about consumers without an inbox (a table of handled
	// message IDs). The queue's deduplication window does not stop redeliveries.
	CodeWindowOnly = "window-only"
	// CodeInboxRetention identifies the rule that requires the inbox to keep message IDs for as
	// long as the queue can deliver the messages.
	CodeInboxRetention = "inbox-retention"
	// CodeRedelivery identifies the rule that requires an unacknowledged message to be redelivered
	// before it expires.
	CodeRedelivery = "redelivery"
	// CodeVisibility identifies the rule that requires a worker to finish a message before its
	// visibility timeout ends.
	CodeVisibility = "visibility"
	// CodeCacheEviction identifies the rule that requires that the cache never evicts deduplication
	// records.
	CodeCacheEviction = "cache-eviction"
)

// Result describes one configuration rule and the values against which it was checked.
type Result struct {
	// Code identifies the rule.
	Code string `json:"code"`
	// Formula is the required condition, written with the configuration file's field names.
	Formula string `json:"formula"`
	// Numbers is the rule's condition with the configured values filled in, such as "5s < 30s".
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
	// Findings lists the rules that failed or could not be checked, in the order in which a request
	// passes through the system, from the client to the message consumer.
	Findings []Finding `json:"findings"`
	// Passed lists the rules that passed.
	Passed []Result `json:"held"`
	// NotDescribed lists the sections of the [Config] that were omitted and therefore not checked.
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

// builder checks the rules against a [Config] and collects the results in a [Report].
type builder struct {
	c      Config
	report Report
}

func (b *builder) find(s Severity, code, formula, numbers, impact string) {
	b.report.Findings = append(b.report.Findings, Finding{
		s, Result{code, formula, numbers}, impact, Page(code),
	})
}

// invalid adds a finding for each out-of-range value in one section of the [Config]. hop is the
// section's name, such as "server".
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

// term is the name and value of one setting in a rule's formula.
type term struct {
	field string
	value time.Duration
}

// side lists the duration settings that are added up on one side of a rule's inequality.
type side []term

func (s side) expression() string {
	return s.join(func(t term) string { return t.field })
}

// numbers formats the settings' durations and their total, such as "5s + 20ms = 5.02s".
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

// unstated reports whether any setting in the sum is zero, which means that it was not configured.
func (s side) unstated() bool {
	return slices.ContainsFunc(s, func(t term) bool { return t.value == 0 })
}

// sum returns the total of the settings' durations, capped at deadline.Forever.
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

// formula is a rule that compares two sums of settings: "left op right". A setting with the value
// zero counts as not configured.
type formula struct {
	code     string
	severity Severity
	left     side
	op       string // the comparison that must hold between left and right: "≥", ">" or "<"
	right    side
	impact   string
	// fails, if set, reports whether the rule is violated and replaces the comparison of left and
	// right. It lets a rule reuse a check from package deadline.
	fails func() bool
}

// failing maps each comparison operator to its negation, which a report shows for a rule that
// failed.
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

// evaluate checks the rule f and adds it to the report as passed, as failed, or as unchecked (a
// warning) if a setting that it needs is missing.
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
