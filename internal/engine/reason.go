package engine

// Reason is why an operation's outcome is unknown. The values are stored.
type Reason string

// The reasons for an unknown outcome. [Record.Explain] describes each.
const (
	ReasonInterrupted  Reason = "interrupted"
	ReasonTimeout      Reason = "timeout"
	ReasonError        Reason = "error"
	ReasonResent       Reason = "resent"
	ReasonRejected     Reason = "rejected"
	ReasonRepeatFailed Reason = "repeat-failed"
	ReasonWaiting      Reason = "waiting"
	ReasonMismatch     Reason = "mismatch"
	ReasonLostCommits  Reason = "lost-commits"

	ReasonCallerRejected Reason = "caller-rejected"
)

var reasonTexts = map[Reason]string{
	ReasonInterrupted:  "The process stopped during this call.",
	ReasonTimeout:      "The call timed out before the provider replied.",
	ReasonError:        "The call ended with an error that does not show whether it took effect.",
	ReasonResent:       "The provider rejected the call, but an earlier send of its SDK may have taken effect.",
	ReasonRejected:     "The provider rejected every call, but its SDK may have made an unseen send.",
	ReasonRepeatFailed: "The provider rejected a repeated call, which does not show the outcome of the first.",
	ReasonWaiting:      "The provider has accepted the call and has not decided yet.",
	ReasonMismatch:     "The provider's record differs from the input, or the provider has several records.",
	ReasonLostCommits:  "The database may have lost the record of this call.",

	ReasonCallerRejected: "The service rejected the caller. The client's retry will check the outcome.",
}

// AwaitsClient reports whether the unknown outcome of rec is left to its client's retry. Any client
// can cause that, as by exceeding a rate limit, so it gets no background attempt and no alert.
func (rec *Record) AwaitsClient() bool {
	return rec.State == Unknown && rec.Reason == ReasonCallerRejected && rec.SavedState == ""
}

// Explain returns one sentence on why the outcome is unknown, or "" if it is not.
func (rec *Record) Explain() string {
	switch {
	case rec.State != Unknown:
		return ""
	case rec.Halted:
		return "Operation.Commit ended its own transaction, so some of its writes may be saved."
	case rec.SavedState != "":
		return "The provider reported " + string(rec.SavedState) + ", but the transaction that records it fails."
	case rec.awaitsFreeing():
		return "The call had no effect, but Operation.Abort has failed to free the key."
	case rec.CallHangs(rec.UpdatedAt):
		return "The call ignores its timeout, and was still running at the last check."
	case rec.Held:
		return "The database may have lost commits, so calling now could repeat or revive this work."
	}
	return reasonTexts[rec.Reason]
}

// LastError returns the latest error of the record's attempts. It returns "" if the record is idle
// after a call that was interrupted or lost. The stored error then belongs to an earlier call, and its
// rejection would wrongly suggest that the later call had no effect either.
func (rec *Record) LastError() string {
	unrecorded := rec.Reason == ReasonInterrupted || rec.Reason == ReasonLostCommits
	if unrecorded && rec.Idle() {
		return ""
	}
	return rec.Item.LastError()
}
