package story

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
)

// Params are the constants of the story. Times without another word are counted
// from the tap.
type Params struct {
	Amount, OtherAmount, Opening int64
	Seed                         int64
	Network, PSPLatency          time.Duration
	ClientTimeout, Deadline      time.Duration
	Margin, KeyWindow, KeyMemory time.Duration
	QueueWindow, Visibility      time.Duration
	CopyAt, ResolveAt, SweepAt   time.Duration
	RelayAt, RelayAgainAt        time.Duration
	RelayLastAt, RelayLease      time.Duration
	WebhookAt, WebhookAgainAt    time.Duration
	WorkAt, QueuedUntil          time.Duration
	HandOver, RetryAt, WakeAt    time.Duration
	Lag, StreamDelay, Horizon    time.Duration
	ShedAfter, AskAt, RowAfter   time.Duration
	CancelAt, AskEvery           time.Duration
	ReconcileAt, UnlikeAt        time.Duration
	ReinstallAt, ParseAt, MoveAt time.Duration
	DeleteAt, ResumeAt, LateAt   time.Duration
	RemindAgainAt, RemindWindow  time.Duration
	RetryBudget, FirstNumber     int64
	FailAt, TakeoverAt, BackAt   time.Duration
	DeclinedAmount               int64
	DeclineAt, CheckpointAt      time.Duration
	CheckpointEvery, CrashAt     time.Duration
	RestoreAt, LateCopyAt        time.Duration
}

// Parameter describes one constant.
type Parameter struct {
	// Name is what --set takes.
	Name string `json:"name"`
	// Unit is "s", "minor units" or "number".
	Unit string `json:"unit"`
	// Default is the value in the main line, as --set would take it.
	Default string `json:"default"`
	// Given says that the reference gives the value; the others were chosen.
	Given bool `json:"given"`
	// About says what it is.
	About string `json:"about"`
}

// field is a parameter with its place in Params; initial is its value in the main line.
type field struct {
	name, initial string
	given         bool
	value
	about string
}

// value is a time, or a number of least or more.
type value struct {
	seconds *time.Duration
	number  *int64
	least   int64
	unit    string
}

func seconds(at *time.Duration) value    { return value{seconds: at, unit: "s"} }
func money(at *int64, least int64) value { return value{number: at, least: least, unit: "minor units"} }
func count(at *int64, least int64) value { return value{number: at, least: least, unit: "number"} }

// smallest is the smallest charge that the processor takes.
var smallest = psp.StripeCurrencies()[currency].Min

// fields are the parameters in the order of the story.
func (p *Params) fields() []field {
	const given, chosen = true, false
	return []field{
		{"amount", "3000", given, money(&p.Amount, smallest), "what the buyer pays"},
		{"balance", "12000", given, money(&p.Opening, 0), "m1's balance before"},
		{"other_amount", "3500", given, money(&p.OtherAmount, smallest), "the amount of the reused key in 3d"},
		{"network", "0.02", given, seconds(&p.Network), "phone to load balancer, one way"},
		{"psp_latency", "0.26", chosen, seconds(&p.PSPLatency), "API to PSP, one way"},
		{"client_timeout", "10", given, seconds(&p.ClientTimeout), "how long the phone waits before it tries again"},
		{"deadline", "5", given, seconds(&p.Deadline), "how long a request may work, from its arrival"},
		{"margin", "1", given, seconds(&p.Margin), "clock margin before a takeover"},
		{"key_window", "3600", given, seconds(&p.KeyWindow), "how long a completed key record is kept"},
		{"key_memory", "86400", given, seconds(&p.KeyMemory), "how long the PSP remembers a key"},
		{"queue_window", "300", given, seconds(&p.QueueWindow), "how long the queue remembers a dedup id"},
		{"visibility", "30", given, seconds(&p.Visibility), "how long a delivery is its worker's alone"},
		{"copy_at", "0.45", given, seconds(&p.CopyAt), "when the network's copy of A1 arrives"},
		{"resolve_at", "11", given, seconds(&p.ResolveAt), "when the resolver looks"},
		{"sweep_at", "8", chosen, seconds(&p.SweepAt), "when the resolver looks in 3b and 3b-sweep"},
		{"relay_at", "12", chosen, seconds(&p.RelayAt), "the relay's first send"},
		{"relay_again_at", "14", given, seconds(&p.RelayAgainAt), "the restarted relay's send"},
		{"relay_last_at", "400", chosen, seconds(&p.RelayLastAt), "the third send, and the worker after it"},
		{"relay_lease", "1.5", chosen, seconds(&p.RelayLease), "how long a claimed outbox row is the relay's"},
		{"webhook_at", "12.5", chosen, seconds(&p.WebhookAt), "when evt_1 arrives (10.5 in W)"},
		{"webhook_again_at", "10.9", given, seconds(&p.WebhookAgainAt), "when evt_1 arrives again in W"},
		{"work_at", "14.5", given, seconds(&p.WorkAt), "when w1 receives; w2 receives a visibility timeout later"},
		{"queued_until", "12", given, seconds(&p.QueuedUntil), "when A1 leaves api-1's queue in naive and in the D branches"},
		{"hand_over", "0.02", chosen, seconds(&p.HandOver), "from leaving the queue to running"},
		{"retry_at", "7200", given, seconds(&p.RetryAt), "when the buyer comes back: A3"},
		{"wake_at", "12", chosen, seconds(&p.WakeAt), "when the paused server of 3c goes on"},
		{"lag", "1", given, seconds(&p.Lag), "replication lag between Regions"},
		{"stream_delay", "4", given, seconds(&p.StreamDelay), "from a commit to the stream's reading of it"},
		{"horizon", "7200", given, seconds(&p.Horizon), "acceptance horizon of the stream"},
		{"shed_after", "2", given, seconds(&p.ShedAfter), "formula-2's gate refuses what waited longer"},
		{"ask_at", "10", chosen, seconds(&p.AskAt), "when the phone asks in D-race (in the other D branches it asks at client_timeout)"},
		{"row_after", "0.02", chosen, seconds(&p.RowAfter), "from A1's claim to its row in D-race"},
		{"cancel_at", "20", chosen, seconds(&p.CancelAt), "when the buyer cancels in refund"},
		{"ask_every", "60", chosen, seconds(&p.AskEvery), "the pause between the resolver's looks in refund"},
		{"retry_budget", "3", chosen, count(&p.RetryBudget, 1), "how many questions without an answer call for a person, in refund"},
		{"reconcile_at", "86400", chosen, seconds(&p.ReconcileAt), "when the night's reconciliation runs in refund"},
		{"first_number", "41", given, count(&p.FirstNumber, 1), "the number that the device gives its first action in V and reinstall"},
		{"unlike_at", "3", chosen, seconds(&p.UnlikeAt), "when the user unlikes in V"},
		{"reinstall_at", "8", chosen, seconds(&p.ReinstallAt), "when the app is installed again in reinstall"},
		{"parse_at", "1", chosen, seconds(&p.ParseAt), "when the message is parsed first in M; again a visibility timeout later, twice"},
		{"move_at", "10", chosen, seconds(&p.MoveAt), "when the user moves the message in M"},
		{"delete_at", "40", chosen, seconds(&p.DeleteAt), "when the user deletes the message in M"},
		{"resume_at", "12", chosen, seconds(&p.ResumeAt), "when the other server looks in saga-crash"},
		{"late_at", "60", chosen, seconds(&p.LateAt), "when the late original arrives in saga-late"},
		{"remind_again_at", "21600", chosen, seconds(&p.RemindAgainAt), "when billing asks for the same reminder again in window"},
		{"remind_window", "86400", chosen, seconds(&p.RemindWindow), "how long the cache keeps a reminder's key in window"},
		{"fail_at", "12.1", chosen, seconds(&p.FailAt), "when Region R1 fails in the F branches and in windows"},
		{"takeover_at", "30", chosen, seconds(&p.TakeoverAt), "when R2 takes over"},
		{"back_at", "60", chosen, seconds(&p.BackAt), "when R1's queue is back"},
		{"declined_amount", "500", given, money(&p.DeclinedAmount, smallest), "the declined payment that v1 of the stream job counts"},
		{"decline_at", "13", chosen, seconds(&p.DeclineAt), "when that payment is sent"},
		{"checkpoint_at", "10", chosen, seconds(&p.CheckpointAt), "when the stream job begins, and writes checkpoint c"},
		{"checkpoint_every", "60", chosen, seconds(&p.CheckpointEvery), "from a checkpoint to the next"},
		{"crash_at", "20", chosen, seconds(&p.CrashAt), "when the stream job dies"},
		{"restore_at", "21", chosen, seconds(&p.RestoreAt), "when its next version starts"},
		{"late_copy_at", "7300", chosen, seconds(&p.LateCopyAt), "when a copy of pay_7's change comes in horizon and no-floor"},
		{"seed", "1", chosen, count(&p.Seed, 0), "decides what the scenario leaves open"},
	}
}

// Defaults are the constants of the main line.
func Defaults() Params {
	var p Params
	for _, f := range p.fields() {
		if err := f.set(f.initial); err != nil {
			panic(err) // the table above
		}
	}
	return p
}

// Parameters lists every constant in the order of the story.
func Parameters() []Parameter { return Defaults().list() }

// ParametersOf lists the constants with the values that a branch begins with. The
// error is a *MisuseError when there is no such branch.
func ParametersOf(id string) ([]Parameter, error) {
	s, err := find(id)
	if err != nil {
		return nil, err
	}
	p, err := s.params(nil)
	return p.list(), err
}

func (p Params) list() []Parameter {
	return each(p.fields(), func(f field) Parameter {
		return Parameter{Name: f.name, Unit: f.unit, Default: f.show(), Given: f.given, About: f.about}
	})
}

func (f field) show() string {
	if f.seconds != nil {
		return strconv.FormatFloat(Seconds(*f.seconds).float(), 'f', -1, 64)
	}
	return strconv.FormatInt(*f.number, 10)
}

// set takes "name=value" settings.
func (p *Params) set(assignments ...string) error {
	fields := p.fields()
	for _, assignment := range assignments {
		name, text, ok := strings.Cut(assignment, "=")
		if !ok {
			return misuse("--set takes name=value, not %q", assignment)
		}
		i := slices.IndexFunc(fields, func(f field) bool { return f.name == name })
		if i < 0 {
			return misuse("there is no parameter %q; there are: %s", name, listOf(fields, func(f field) string { return f.name }))
		}
		if err := fields[i].set(text); err != nil {
			return err
		}
	}
	return nil
}

func (f field) set(text string) error {
	if f.seconds == nil {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < f.least || n > maxNumber {
			return misuse("%s is an integer of %d to %d (%s), not %q", f.name, f.least, int64(maxNumber), f.unit, text)
		}
		*f.number = n
		return nil
	}
	d, err := parseSeconds(text)
	if err != nil {
		return misuse("%s: %v", f.name, err)
	}
	*f.seconds = d
	return nil
}

// maxNumber keeps sums far from overflow, maxSeconds the designs that poll from
// running for minutes.
const (
	maxNumber  = 99_999_999
	maxSeconds = 1_000_000
)

var units = map[string]time.Duration{"": time.Second, "ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour}

// parseSeconds reads a number of seconds, or a number with a unit.
func parseSeconds(text string) (time.Duration, error) {
	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZµ")
	suffix := text[len(number):]
	unit, ok := units[suffix]
	if !ok {
		return 0, fmt.Errorf("there is no unit %q; there are: ms, s, min, h", suffix)
	}
	n, err := strconv.ParseFloat(number, 64)
	if err != nil || !(n >= 0 && n*unit.Seconds() <= maxSeconds) {
		return 0, fmt.Errorf("%q is no time: give seconds, 0 to %d, as in 7.5, or a number with ms, s, min or h", text, maxSeconds)
	}
	return time.Duration(n * float64(unit)).Round(time.Microsecond), nil
}

// MisuseError says that there is no such branch, parameter, unit or value.
type MisuseError struct{ What string }

// Error is the problem on one line, with what there is instead.
func (e *MisuseError) Error() string { return e.What }

func misuse(format string, args ...any) error { return &MisuseError{fmt.Sprintf(format, args...)} }

// Longest returns the longest time that the given "name=value" settings name, and
// its parameter. A branch of programs takes real time in proportion to
// it. The error is a *MisuseError when there is no such parameter or value.
func Longest(set ...string) (name string, longest time.Duration, err error) {
	for _, assignment := range set {
		var p Params
		if err := p.set(assignment); err != nil {
			return "", 0, err
		}
		for _, f := range p.fields() {
			if f.seconds != nil && *f.seconds > longest {
				name, longest = f.name, *f.seconds
			}
		}
	}
	return name, longest, nil
}
