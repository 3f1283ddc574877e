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
	return "https://github.com/retryproof/retryproof/blob/main/docs/tools/findings.md#" + code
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

	// Each field of Config is one section. A nil section was left out, and is not checked.
	for hop, section := range reflect.ValueOf(c).Fields() {
		section = reflect.Indirect(section)
		if section.IsValid() {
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
	b.deadline = setting("server.deadline", b.c.Server.Deadline)
	b.lease = setting("server.lease", b.c.Server.Lease)
	b.margin = setting("server.margin", b.c.Server.Margin)

	b.retention()
	b.arrival()
	b.server()
	b.psp()
	b.relay()
	b.queue()
	b.cache()
	return b.report
}

// builder checks the rules against a [Config] and collects the results in a [Report].
type builder struct {
	c      Config
	report Report

	deadline, lease, margin sum // the server's settings that most rules refer to
}

func (b *builder) pass(code, formula, numbers string) {
	b.report.Passed = append(b.report.Passed, Result{code, formula, numbers})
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

// term is the name and value of one setting. The value is zero if the setting is not stated.
type term struct {
	field string
	value time.Duration
}

// sum is one side of a rule's inequality: one or more settings that are added up.
type sum []term

func setting(field string, value time.Duration) sum { return sum{{field, value}} }

func (s sum) plus(other sum) sum { return slices.Concat(s, other) }

// total returns the value of the sum, capped at deadline.Forever.
func (s sum) total() (total time.Duration) {
	for _, t := range s {
		total += min(t.value, deadline.Forever-total)
	}
	return total
}

// describe returns the sum by name, such as "a + b", and in numbers, such as "5s + 20ms = 5.02s".
func (s sum) describe() (formula, numbers string) {
	var fields, values []string
	for _, t := range s {
		fields, values = append(fields, t.field), append(values, deadline.FormatDuration(t.value))
	}

	numbers = strings.Join(values, " + ")
	if len(s) > 1 {
		numbers += " = " + deadline.FormatDuration(s.total())
	}
	return strings.Join(fields, " + "), numbers
}

// unstated returns the names of the settings that have no value.
func (s sum) unstated() (fields []string) {
	for _, t := range s {
		if t.value == 0 {
			fields = append(fields, t.field)
		}
	}
	return fields
}

// require checks that "left op right" holds, where op is "≥", ">" or "<". It reports the rule as
// passed, as failed with the given severity and impact, or as unchecked if a setting is missing.
func (b *builder) require(code string, severity Severity, left sum, op string, right sum, impact string) {
	leftFields, leftNumbers := left.describe()
	rightFields, rightNumbers := right.describe()
	formula := leftFields + " " + op + " " + rightFields

	// Start with "<". negation is the operator that a failure is printed with.
	holds, negation := left.total() < right.total(), "≥"
	switch op {
	case "≥":
		holds, negation = !holds, "<"
	case ">":
		holds, negation = left.total() > right.total(), "≤"
	}

	switch missing := left.plus(right).unstated(); {
	case len(missing) > 0:
		b.find(Warn, CodeNotStated, formula, strings.Join(missing, " and ")+" not stated", code+" was not checked")
	case holds:
		b.pass(code, formula, leftNumbers+" "+op+" "+rightNumbers)
	default:
		b.find(severity, code, formula, leftNumbers+" "+negation+" "+rightNumbers, impact)
	}
}

func decimal(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }
