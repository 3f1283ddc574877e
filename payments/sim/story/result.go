package story

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Seconds is a duration that is formatted as a decimal number of seconds.
type Seconds time.Duration

func (s Seconds) float() float64 { return float64(time.Duration(s).Microseconds()) / 1e6 }

// decimal formats s with as many decimals as it needs: 7200.28.
func (s Seconds) decimal() string { return strconv.FormatFloat(s.float(), 'f', -1, 64) }

// MarshalJSON encodes s as a number, such as 7200.28.
func (s Seconds) MarshalJSON() ([]byte, error) { return []byte(s.decimal()), nil }

// String formats s with thousands separators and at least two decimals: 7,200.28.
func (s Seconds) String() string {
	whole, decimals, _ := strings.Cut(s.decimal(), ".")
	return thousands(whole) + "." + decimals + strings.Repeat("0", max(2-len(decimals), 0))
}

// thousands inserts thousands separators into an integer, which may be negative.
func thousands(digits string) string {
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// dollars formats an amount in cents as dollars, as in $1,500.00.
func dollars(n int64) string {
	if n < 0 {
		return "−" + dollars(-n)
	}
	return fmt.Sprintf("$%s.%02d", thousands(strconv.FormatInt(n/100, 10)), n%100)
}

// Result is the outcome of one scenario. Amounts are in minor units, and times are offsets from the
// first request.
type Result struct {
	ID     string `json:"id"`
	Title  string `json:"title"`
	Lesson string `json:"moral"`
	// OK reports whether every expectation was met.
	OK           bool             `json:"ok"`
	Charges      []Charge         `json:"charges"`
	ChargedTotal int64            `json:"charged_total"`
	Credits      []Credit         `json:"credits"`
	Balances     map[string]int64 `json:"balances"`
	// Sink holds the stream job's final totals by merchant. If the scenario runs a deliberately
	// broken job next to the correct one, these are the broken job's totals.
	Sink          map[string]int64 `json:"sink,omitempty"`
	Notifications Notifications    `json:"notifications"`
	Screen        []Shown          `json:"screen"`
	Responses     []Response       `json:"answers"`
	Payments      []Payment        `json:"payments"`
	// Refunds lists the refunds in the ledger.
	Refunds []Refund `json:"refunds,omitempty"`
	// Finals lists the scenario's named outcomes other than payments, such as the final state of a
	// booked seat.
	Finals []Final `json:"ends,omitempty"`
	Queue  Queue   `json:"queue"`
	Sends  []Send  `json:"sends"`
	// Fenced counts writes that were rejected because the lease had a new owner.
	Fenced    int                  `json:"fenced_writes"`
	Webhooks  []Webhook            `json:"webhooks"`
	Events    []Event              `json:"events"`
	Snapshots map[string]*Snapshot `json:"snapshots"`
	// Variants has one row per design if the scenario compares several designs.
	Variants []Variant `json:"ways,omitempty"`
	// IDs maps the short display names in the result, such as pay_7, to the real IDs.
	IDs []Name `json:"ids"`
	// Figure is the quantity that the scenario is about, such as "charged $60.00". An unsafe scenario
	// either runs its fix too, which gives FixedFigure, or names the scenario that does in FixedBy.
	Figure      string `json:"figure"`
	FixedFigure string `json:"fixed_figure,omitempty"`
	FixedBy     string `json:"fixed_by,omitempty"`
	// Violation is the invariant violation that Figure shows, or else the first that the simulator
	// detected, or "none".
	Violation string  `json:"harm"`
	Checks    []Check `json:"checks"`
	// Hash is the hash of the simulator's event trace. Runs with equal parameters have equal hashes.
	Hash string `json:"hash"`

	lines  []Line
	lanes  []string
	params Params
	// correctSink holds the totals of the correct stream job, if Sink holds those of a broken one.
	correctSink map[string]int64
}

// Charge is a card charge recorded by the provider.
type Charge struct {
	ID     string  `json:"id"`
	Key    string  `json:"key"`
	At     Seconds `json:"at"`
	Amount int64   `json:"amount"`
	// Requests counts the requests that the provider received with the charge's idempotency key,
	// including retries.
	Requests int `json:"requests"`
}

// Credit is a ledger posting to a merchant's account. Amount is negative for a refund.
type Credit struct {
	Merchant string  `json:"merchant"`
	Amount   int64   `json:"amount"`
	Event    string  `json:"event"`
	At       Seconds `json:"at"`
}

// Notifications counts the notifications on the phone's screen and its audible alerts.
type Notifications struct {
	Shown  int64 `json:"shown"`
	Alerts int64 `json:"alerts"`
}

// String formats the counts as "1 shown, 2 alerts".
func (n Notifications) String() string {
	return fmt.Sprintf("%d shown, %s", n.Shown, plural(n.Alerts, "alert"))
}

// Shown is a notification on the buyer's screen.
type Shown struct {
	ReplaceID string `json:"replace_id"`
	Body      string `json:"body"`
}

// String formats the notification as "“USD 30.00 for order 42” (pay_7)".
func (s Shown) String() string { return "“" + s.Body + "” (" + s.ReplaceID + ")" }

// Response is an API response. At is normally when the phone sent the request. For a network
// duplicate it is the arrival time, and for a request delayed on the server it is the
// response time.
type Response struct {
	Request   string  `json:"request"`
	At        Seconds `json:"at"`
	Status    int     `json:"status"`
	Code      string  `json:"code"`
	BodyState string  `json:"body_state"`
	// From is where the response's content came from: "charge" if the request made the charge itself,
	// "key record" if it read the idempotency key's record, or "ledger row" if it read the stored
	// payment. It is empty for errors, except the rejection of a voided key.
	From string `json:"from"`
	// Lost reports that the phone did not receive the response.
	Lost bool `json:"lost"`
	// Fingerprint is the display name of the request's fingerprint: H1 for the first distinct one,
	// H2 for the second.
	Fingerprint string `json:"fingerprint"`
}

// Payment is a payment's final state and history.
type Payment struct {
	ID          string       `json:"id"`
	State       string       `json:"state"`
	Transitions []Transition `json:"moves"`
}

// Transition is a committed state change. By is the request or process that made it.
type Transition struct {
	At   Seconds `json:"at"`
	From string  `json:"from"`
	To   string  `json:"to"`
	By   string  `json:"by"`
}

// Refund is a refund's final state and history, joined with the provider's record.
type Refund struct {
	ID          string       `json:"id"`
	State       string       `json:"state"`
	Transitions []Transition `json:"moves"`
	// PSPID, Key, Amount, At and Requests come from the payment provider, and are zero if it made
	// no refund. Requests counts the requests with Key, including retries.
	PSPID    string  `json:"psp_id"`
	Key      string  `json:"key"`
	Amount   int64   `json:"amount"`
	At       Seconds `json:"at"`
	Requests int     `json:"requests"`
}

// Final is a named value at the end of a scenario, such as "seat 12A": "FREE".
type Final struct {
	Name  string `json:"of"`
	Value string `json:"is"`
}

// Send is one message that the outbox relay sent and the queue accepted.
type Send struct {
	At    Seconds `json:"at"`
	Event string  `json:"event"`
	Group string  `json:"group"`
	// New is false if the queue dropped the message as a duplicate.
	New bool `json:"new"`
}

// String formats the send as "ev_7 to m1 at 12.00, new".
func (s Send) String() string {
	return s.Event + " to " + s.Group + " at " + s.At.String() +
		choose(s.New, ", new", ", known")
}

// Webhook is one webhook delivery. Result is "moves" if it changed the payment's state,
// "late" if the state was already final, or "dropped" for a duplicate.
type Webhook struct {
	At     Seconds `json:"at"`
	Result string  `json:"result"`
}

// Queue counts the messages that the simulated queue has accepted, dropped and delivered.
type Queue struct {
	// Sends counts the sends that the queue accepted. Each was either stored (Stored) or dropped as
	// a duplicate (Dropped).
	Sends     int64 `json:"sends"`
	Stored    int64 `json:"stored"`
	Dropped   int64 `json:"dropped"`
	Delivered int64 `json:"delivered"`
	Waiting   int   `json:"waiting"`
}

// Event is a group of related timeline lines. Events are numbered from 1.
type Event struct {
	N     int     `json:"n"`
	At    Seconds `json:"at"`
	Where string  `json:"where"`
	What  string  `json:"what"`
}

// Snapshot is the state of the ledger, the idempotency key's record, the payment provider, the
// queue and the phone at one point in a scenario.
type Snapshot struct {
	At            Seconds          `json:"at"`
	Ledger        string           `json:"ledger"`
	KeyRecord     KeyRecord        `json:"key_record"`
	Charges       int              `json:"charges"`
	ChargedTotal  int64            `json:"charged_total"`
	PSPRequests   int              `json:"psp_requests"`
	OutboxRows    int64            `json:"outbox_rows"`
	Queue         Queue            `json:"queue"`
	Sends         []Send           `json:"sends"`
	Credits       int              `json:"credits"`
	Balances      map[string]int64 `json:"balances"`
	Intent        string           `json:"intent"`
	Notifications Notifications    `json:"notifications"`
	LastResponse  string           `json:"phone_knows"`
	// Sink holds the totals of the stream job, if one runs; see Result.Sink.
	Sink map[string]int64 `json:"sink,omitempty"`
}

// KeyRecord is the stored record of an idempotency key.
type KeyRecord struct {
	// State is "absent" (including expired), "IN_PROGRESS", "COMPLETE" or "VOID", or
	// "unreachable" if the key store is down.
	State string `json:"state"`
	Owner string `json:"owner,omitempty"`
	// Until is when the lease of the request that owns the key expires. ExpiresAt is when the
	// record itself expires.
	Until     Seconds `json:"in_progress_until,omitempty"`
	ExpiresAt Seconds `json:"expires_at,omitempty"`
	// Holds is what a COMPLETE record stores: "final response" if it has a response to replay, or
	// "pending response" if retries get the payment's current state instead. It is empty in other
	// states.
	Holds string `json:"holds,omitempty"`
}

// final reports whether a retry can be served from the key's record without reading the payment:
// the key is void, or the record holds the final response.
func (k KeyRecord) final() bool { return k.State == keyVoid || k.Holds == holdsFinal }

// String formats the record on one line.
func (k KeyRecord) String() string {
	switch k.State {
	case keyInProgress:
		return fmt.Sprintf("IN_PROGRESS, owner %s, until %s", k.Owner, k.Until)
	case keyComplete:
		return fmt.Sprintf("COMPLETE, %s, expires %s", k.Holds, k.ExpiresAt)
	case keyVoid:
		return fmt.Sprintf("VOID, expires %s", k.ExpiresAt)
	}
	return k.State
}

// Variant is the outcome of one design in a scenario that compares several.
type Variant struct {
	Approach     string   `json:"approach"`
	Charges      []Charge `json:"charges"`
	ChargedTotal int64    `json:"charged_total"`
	// LastResponse is the last response that the buyer saw. Order reports whether the design created
	// the buyer's order.
	LastResponse string `json:"told"`
	Order        bool   `json:"order"`
	// Records counts the records in the design's Kafka-like log, if it has one.
	Records int `json:"records,omitempty"`
	// Why explains why the design has this outcome.
	Why string `json:"why"`
}

// Name maps a display name, such as pay_7, to the real ID.
type Name struct {
	Name string `json:"name"`
	ID   string `json:"id"`
}

// Check compares one value that a scenario is expected to produce (Want, computed from the
// parameters) with the observed one (Got).
type Check struct {
	What string `json:"what"`
	Got  string `json:"got"`
	Want string `json:"want"`
	OK   bool   `json:"ok"`
}

// summary formats the status, error code and state.
func (a Response) summary() string {
	if a.Status == 0 {
		return "no response"
	}
	text := strconv.Itoa(a.Status)
	if a.Code != "" {
		text += " " + a.Code
	}
	if a.BodyState != "" {
		text += " " + a.BodyState
	}
	return text
}

// String formats the response as "201 SUCCEEDED at 10.00".
func (a Response) String() string { return a.summary() + " at " + a.At.String() }

// String formats the delivery as "late at 12.50".
func (w Webhook) String() string { return w.Result + " at " + w.At.String() }
