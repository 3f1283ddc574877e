package story

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
)

// Params holds the parameters of a run; [Parameters] describes each one. Fields ending in At
// are offsets from the first request, and amounts are in minor units.
type Params struct {
	Amount, OtherAmount, DeclinedAmount, Opening int64
	Seed, RetryBudget, FirstNumber               int64

	// Latencies, timeouts and intervals.
	Network, PSPLatency, ClientTimeout, Deadline, Margin, HandOver, ShedAfter, RowAfter time.Duration
	KeyWindow, KeyMemory, QueueWindow, Visibility, RelayLease, RemindWindow             time.Duration
	RecoveryInterval, Lag, StreamDelay, Horizon, CheckpointEvery                        time.Duration

	// The times of the payment's requests, recovery and event delivery.
	CopyAt, ResolveAt, SweepAt, RetryAt, WakeAt, QueuedUntil, StatusCheckAt time.Duration
	RelayAt, RelayAgainAt, RelayLastAt, WebhookAt, WebhookAgainAt, WorkAt   time.Duration

	// The times of the other scenarios' steps.
	CancelAt, ReconcileAt, UnlikeAt, ReinstallAt, ParseAt, MoveAt, DeleteAt time.Duration
	ResumeAt, LateAt, RemindAgainAt, FailAt, TakeoverAt, BackAt             time.Duration
	DeclineAt, CheckpointAt, CrashAt, RestoreAt, LateCopyAt                 time.Duration
}

// Parameter describes one field of [Params].
type Parameter struct {
	// Name is the parameter's name, as in "retryproof-payments story run --set name=value".
	Name string `json:"name"`
	// Unit is "s", "minor units" or "number".
	Unit string `json:"unit"`
	// Default is the default value, in the syntax of --set.
	Default string `json:"default"`
	// About is a one-line description.
	About string `json:"about"`
}

// field binds a parameter name and its default to a field of Params.
type field struct {
	name, initial string
	value         any // a *time.Duration or an integer
	about         string
}

// integer points to an integer field of [Params], which has a lower bound.
type integer struct {
	at      *int64
	minimum int64
	unit    string
}

// The units of integer parameters.
const minorUnits, plainNumber = "minor units", "number"

// minCharge is the smallest amount the provider accepts.
var minCharge = psp.StripeCurrencies()[currency].Min

// fields returns all parameters in display order.
func (p *Params) fields() []field {
	return append(p.commonFields(), p.branchFields()...)
}

// commonFields returns the parameters that many scenarios share. Each entry has a name, a default,
// the field and a description.
func (p *Params) commonFields() []field {
	return []field{
		{"amount", "3000", integer{&p.Amount, minCharge, minorUnits}, "payment amount"},
		{"balance", "12000", integer{&p.Opening, 0, minorUnits}, "opening balance of merchant m1"},
		{"other_amount", "3500", integer{&p.OtherAmount, minCharge, minorUnits},
			"amount sent with a reused idempotency key (branch 3d), or of a manual balance correction (branch F2)"},
		{"network", "0.02", &p.Network, "one-way latency from phone to load balancer"},
		{"psp_latency", "0.26", &p.PSPLatency,
			"one-way latency from API to payment provider (PSP)"},
		{"client_timeout", "10", &p.ClientTimeout,
			"time the phone waits before retrying"},
		{"deadline", "5", &p.Deadline,
			"server-side request timeout, counted from the request's arrival at the load balancer"},
		{"margin", "1", &p.Margin,
			"extra wait, to allow for clock skew, before an expired lease is taken over"},
		{"key_window", "3600", &p.KeyWindow,
			"how long the service keeps the response for an idempotency key"},
		{"key_memory", "86400", &p.KeyMemory,
			"how long the payment provider keeps an idempotency key"},
		{"queue_window", "300", &p.QueueWindow,
			"how long after a send the queue drops duplicates of that message"},
		{"visibility", "30", &p.Visibility,
			"how long the queue waits before it redelivers an unacknowledged message (visibility timeout)"},
		{"copy_at", "0.45", &p.CopyAt,
			"when a network duplicate of the first payment request (A1 in the timeline) arrives"},
		{"resolve_at", "11", &p.ResolveAt,
			"when recovery of unknown outcomes (the resolver) runs"},
		{"sweep_at", "8", &p.SweepAt,
			"when recovery runs after a server crash (branches 3b and 3b-sweep)"},
		{"relay_at", "12", &p.RelayAt,
			"when the outbox relay first sends the payment's event"},
		{"relay_again_at", "14", &p.RelayAgainAt,
			"when the restarted outbox relay sends the payment's event again"},
		{"relay_last_at", "400", &p.RelayLastAt,
			"when the outbox relay sends the payment's event a third time and a worker receives it"},
		{"relay_lease", "1.5", &p.RelayLease,
			"how long the outbox relay holds an event before it may be claimed and sent again"},
		{"webhook_at", "12.5", &p.WebhookAt,
			"when the payment provider's webhook arrives (10.5 in branch W)"},
		{"webhook_again_at", "10.9", &p.WebhookAgainAt,
			"when the payment provider's webhook is redelivered (branch W)"},
		{"work_at", "14.5", &p.WorkAt,
			"when a worker first receives the payment's event; it is redelivered after the visibility timeout"},
		{"queued_until", "12", &p.QueuedUntil,
			"when the delayed first request leaves the server's queue (branches naive and D-*)"},
		{"hand_over", "0.02", &p.HandOver,
			"delay between a queued request leaving the server's queue and starting to run"},
		{"retry_at", "7200", &p.RetryAt,
			"when the buyer sends the last retry of the payment request (A3 in the timeline)"},
		{"wake_at", "12", &p.WakeAt,
			"when the API server that paused in the middle of a request resumes (branch 3c)"},
		{"lag", "1", &p.Lag, "replication lag between Regions"},
		{"stream_delay", "4", &p.StreamDelay,
			"delay until a ledger commit reaches the stream job that sums payments by merchant"},
		{"horizon", "7200", &p.Horizon,
			"age beyond which the stream job that sums payments rejects an event as late"},
	}
}

// branchFields returns the parameters that only a few scenarios (branches) use. Each entry has a
// name, a default, the field and a description.
func (p *Params) branchFields() []field {
	return []field{
		{"shed_after", "2", &p.ShedAfter,
			"longest queue wait before load shedding rejects a request (branch formula-2)"},
		{"ask_at", "10", &p.StatusCheckAt,
			"when the phone checks the payment's status (branch D-race; other D branches use client_timeout)"},
		{"row_after", "0.02", &p.RowAfter,
			"delay between the first request claiming its key and inserting its payment row (branch D-race)"},
		{"cancel_at", "20", &p.CancelAt,
			"when the buyer requests the refund (branch refund)"},
		{"ask_every", "60", &p.RecoveryInterval,
			"interval between retries of a refund whose outcome is unknown (branch refund)"},
		{"retry_budget", "3", integer{&p.RetryBudget, 1, plainNumber},
			"retries of a refund with an unknown outcome before an operator is alerted (branch refund)"},
		{"reconcile_at", "86400", &p.ReconcileAt,
			"when the ledger is reconciled with the payment provider's records (branch refund)"},
		{"first_number", "41", integer{&p.FirstNumber, 1, plainNumber},
			"sequence number that the phone gives its first action (branches V and reinstall)"},
		{"unlike_at", "3", &p.UnlikeAt,
			"when the user withdraws a like of a social media post (branch V)"},
		{"reinstall_at", "8", &p.ReinstallAt,
			"when the phone app is reinstalled and loses its idempotency key (branch reinstall)"},
		{"parse_at", "1", &p.ParseAt,
			"when the job that parses an email is first delivered; it is redelivered twice (branch M)"},
		{"move_at", "10", &p.MoveAt,
			"when the user moves an email from the inbox to the archive (branch M)"},
		{"delete_at", "40", &p.DeleteAt, "when the user deletes the email (branch M)"},
		{"resume_at", "20", &p.ResumeAt,
			"when a second server resumes the crashed booking saga (branch saga-crash)"},
		{"late_at", "60", &p.LateAt,
			"when the delayed seat reservation reaches the airline (branch saga-late)"},
		{"remind_again_at", "21600", &p.RemindAgainAt,
			"when the same overdue-invoice reminder is requested a second time (branch window)"},
		{"remind_window", "86400", &p.RemindWindow,
			"how long duplicates of an overdue-invoice reminder are dropped (branch window)"},
		{"fail_at", "12.1", &p.FailAt,
			"when the first Region fails (branches F, F-* and windows)"},
		{"takeover_at", "30", &p.TakeoverAt,
			"when the second Region takes over from the failed one"},
		{"back_at", "60", &p.BackAt, "when the failed Region's queue is reachable again"},
		{"declined_amount", "500", integer{&p.DeclinedAmount, minCharge, minorUnits},
			"amount of a declined payment that version 1 of the stream job wrongly adds to its totals"},
		{"decline_at", "13", &p.DeclineAt,
			"when the buyer sends a payment that is declined (stream branches)"},
		{"checkpoint_at", "10", &p.CheckpointAt,
			"when the stream job starts and writes its first checkpoint"},
		{"checkpoint_every", "60", &p.CheckpointEvery,
			"interval between the stream job's checkpoints"},
		{"crash_at", "20", &p.CrashAt,
			"when the stream job that sums payments by merchant crashes"},
		{"restore_at", "21", &p.RestoreAt,
			"when the stream job restarts from its last checkpoint, as the fixed version 2"},
		{"late_copy_at", "7300", &p.LateCopyAt,
			"when the stream job receives a duplicate of the payment (branches horizon and no-floor)"},
		{"seed", "1", integer{&p.Seed, 0, plainNumber}, "random seed for choices that the scenario leaves open"},
	}
}

// defaultParams returns the default parameters, which are those of the scenario "main".
func defaultParams() Params {
	var p Params
	for _, f := range p.fields() {
		if err := f.set(f.initial); err != nil {
			panic(err) // the defaults are constants
		}
	}
	return p
}

// Parameters lists every parameter with its default in the scenario "main".
func Parameters() []Parameter { return defaultParams().list() }

// ParametersOf lists every parameter with its default in the scenario with the given ID. It returns
// a [*MisuseError] if there is no such scenario.
func ParametersOf(id string) ([]Parameter, error) {
	s, err := find(id)
	if err != nil {
		return nil, err
	}
	p, err := s.params(nil)
	return p.list(), err
}

func (p Params) list() []Parameter {
	return mapSlice(p.fields(), func(f field) Parameter {
		text, unit := f.show()
		return Parameter{Name: f.name, Unit: unit, Default: text, About: f.about}
	})
}

// show returns the field's value in the syntax of --set, and its unit.
func (f field) show() (text, unit string) {
	if i, ok := f.value.(integer); ok {
		return strconv.FormatInt(*i.at, 10), i.unit
	}
	return Seconds(*f.value.(*time.Duration)).decimal(), "s"
}

// set applies overrides of the form "name=value".
func (p *Params) set(assignments ...string) error {
	fields := p.fields()
	for _, assignment := range assignments {
		name, text, ok := strings.Cut(assignment, "=")
		if !ok {
			return misuse("invalid --set %q: use name=value", assignment)
		}
		i := slices.IndexFunc(fields, func(f field) bool { return f.name == name })
		if i < 0 {
			return misuse("unknown parameter %q; valid parameters: %s", name,
				listOf(fields, func(f field) string { return f.name }))
		}
		if err := fields[i].set(text); err != nil {
			return err
		}
	}

	return nil
}

// set parses text as an integer or a duration, whichever the field holds, and stores it.
func (f field) set(text string) error {
	if i, ok := f.value.(integer); ok {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < i.minimum || n > maxNumber {
			return misuse("%s must be an integer from %d to %d (%s), got %q", f.name, i.minimum,
				int64(maxNumber), i.unit, text)
		}
		*i.at = n
		return nil
	}

	d, err := parseSeconds(text)
	if err != nil {
		return misuse("%s: %v", f.name, err)
	}

	*f.value.(*time.Duration) = d
	return nil
}

// maxNumber limits integer parameters, so that sums cannot overflow. maxSeconds limits duration
// parameters, because scenarios that poll take real time in proportion to them.
const (
	maxNumber  = 99_999_999
	maxSeconds = 1_000_000
)

var units = map[string]time.Duration{
	"":    time.Second,
	"ms":  time.Millisecond,
	"s":   time.Second,
	"min": time.Minute,
	"h":   time.Hour,
}

// parseSeconds parses a number with an optional unit, which defaults to seconds.
func parseSeconds(text string) (time.Duration, error) {
	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZµ")
	suffix := text[len(number):]
	unit, ok := units[suffix]
	if !ok {
		return 0, fmt.Errorf("unknown duration unit %q; valid units: ms, s, min, h", suffix)
	}

	n, err := strconv.ParseFloat(number, 64)
	if err != nil || !(n >= 0 && n*unit.Seconds() <= maxSeconds) {
		return 0, fmt.Errorf("invalid duration %q: use 0 to %d seconds, such as 7.5, or a "+
			"number with ms, s, min or h",
			text, maxSeconds)
	}
	return time.Duration(n * float64(unit)).Round(time.Microsecond), nil
}

// MisuseError reports an unknown scenario ID or parameter name, or an invalid parameter value.
type MisuseError struct{ What string }

// Error returns one line that describes the problem and the valid alternatives.
func (e *MisuseError) Error() string { return e.What }

func misuse(format string, args ...any) error { return &MisuseError{fmt.Sprintf(format, args...)} }

// Longest returns the name and value of the longest duration among the "name=value" overrides. A
// server can use it to reject expensive runs, because some scenarios take real time in proportion
// to that duration. It returns a [*MisuseError] for an invalid override.
func Longest(set ...string) (name string, longest time.Duration, err error) {
	var p Params // the durations that set leaves out stay zero
	err = p.set(set...)
	for _, f := range p.fields() {
		if d, ok := f.value.(*time.Duration); ok && *d > longest {
			name, longest = f.name, *d
		}
	}
	return name, longest, err
}
