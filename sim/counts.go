package sim

import "reflect"

// Counts are what a batch of runs met; a batch that never met one of them has
// proved less than it says.
type Counts struct {
	Crashes     int `json:"crashes"`
	Pauses      int `json:"pauses"`
	Takeovers   int `json:"takeovers"`
	Fenced      int `json:"fenced_writes"`
	LostCommits int `json:"lost_commits"`
	Refusals    int `json:"refusals"`
	Redelivered int `json:"redeliveries"`
	Replays     int `json:"replays"`
	Resolved    int `json:"resolved"`
	Webhooks    int `json:"webhooks"`
	Copies      int `json:"copies"`
	LostReplies int `json:"lost_replies"`
	Repeats     int `json:"inbox_repeats"`
	Declines    int `json:"declines"`
	// Unprovable payments and refunds stayed UNKNOWN, since the processor keeps a 500
	// for their key and holds nothing; a person was told of each.
	Unprovable int `json:"unprovable"`
	// Queued requests waited behind the balancer; TooLate ones were refused for it.
	Queued  int `json:"queued"`
	TooLate int `json:"too_late"`
	// StampsIgnored were missing, unreadable, in the future or not the balancer's.
	StampsIgnored int `json:"stamps_ignored"`
	// Questions are what buyers asked about their keys, Voids the keys that a question
	// voided, VoidMet the requests that met such a key.
	Questions int `json:"questions"`
	Voids     int `json:"voids"`
	VoidMet   int `json:"void_met"`
	// Refunds were made by the processor, RefundsResolved settled by the resolver,
	// RefundsRefused more than what was left.
	Refunds         int `json:"refunds"`
	RefundsResolved int `json:"refunds_resolved"`
	RefundsRefused  int `json:"refunds_refused"`
	// Verdicts were given by an operator, VerdictsMoved came too late to change
	// anything.
	Verdicts      int `json:"verdicts"`
	VerdictsMoved int `json:"verdicts_moved"`
	// LateNotices are notifications that were left to the loop of those that are due.
	LateNotices int `json:"late_notices"`
	// LogRepeats are batches that a log dropped by their sequence numbers.
	LogRepeats int `json:"log_repeats"`
	// RegionsFailed are home Regions that failed.
	RegionsFailed int `json:"regions_failed"`
}

// Add adds another run's counts.
func (c *Counts) Add(o Counts) {
	sum, more := reflect.ValueOf(c).Elem(), reflect.ValueOf(o)
	for i := range sum.NumField() {
		sum.Field(i).SetInt(sum.Field(i).Int() + more.Field(i).Int())
	}
}

// Missing names what a batch never met although it should have: faults that no run
// had prove nothing.
func (c Counts) Missing() []string {
	var out []string
	for _, x := range []struct {
		name string
		n    int
	}{
		{"crashes", c.Crashes}, {"takeovers", c.Takeovers}, {"fenced writes", c.Fenced}, {"lost commits", c.LostCommits},
		{"redeliveries", c.Redelivered}, {"replays", c.Replays}, {"pauses", c.Pauses}, {"resolved", c.Resolved}, {"inbox repeats", c.Repeats},
		{"queued requests", c.Queued}, {"requests too late", c.TooLate}, {"stamps ignored", c.StampsIgnored}, {"questions", c.Questions}, {"voids", c.Voids},
		{"void keys met", c.VoidMet}, {"refunds", c.Refunds}, {"refunds resolved", c.RefundsResolved}, {"refunds refused", c.RefundsRefused},
		{"verdicts", c.Verdicts}, {"verdicts too late", c.VerdictsMoved}, {"late notices", c.LateNotices}, {"log repeats", c.LogRepeats},
		{"failed Regions", c.RegionsFailed},
	} {
		if x.n == 0 {
			out = append(out, x.name)
		}
	}
	return out
}

// metrics counts what the production code reports.
type metrics struct{ w *World }

func (m *metrics) Add(name string, _ float64, labels ...string) {
	c := &m.w.counts
	if len(labels) < 2 {
		return
	}
	switch name + " " + labels[1] {
	case "retryproof_payments_total takeover":
		c.Takeovers++
	case "retryproof_payments_total fenced":
		c.Fenced++
	case "retryproof_payments_total replay":
		c.Replays++
	case "retryproof_payment_recovery_total settled":
		c.Resolved++
	case "retryproof_webhooks_total moves":
		c.Webhooks++
	case "retryproof_inbox_messages_total repeat":
		c.Repeats++
	case "retryproof_payments_total too_late":
		c.TooLate++
	case "retryproof_payments_total voided":
		c.Voids++
	case "retryproof_refund_recovery_total settled":
		c.RefundsResolved++
	case "retryproof_manual_resolutions_total SUCCEEDED", "retryproof_manual_resolutions_total FAILED", "retryproof_manual_resolutions_total VOID":
		c.Verdicts++
	}
}
