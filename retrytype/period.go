package retrytype

import (
	"strings"
	"time"
)

// periodForms are the time layouts that [PeriodKey] accepts for the start of a period: a month, a
// day or a minute, in the schedule's own time zone.
var periodForms = []string{"2006-01", "2006-01-02", "2006-01-02T15:04"}

// PeriodKey returns the idempotency key of a job that runs once per period. subject names the job.
// start is the beginning of the period: "2026-03", "2026-03-29" or "2026-03-29T10:59". Take it from
// the schedule rather than the clock, so that a late or repeated run has the same key. Other
// formats and an empty subject return [CodeInvalid].
func PeriodKey(subject, start string) (Key, error) {
	if subject == "" {
		return "", Reject(CodeInvalid, "the subject passed to PeriodKey is empty; pass the name of the job", nil)
	}
	for _, form := range periodForms {
		if t, err := time.Parse(form, start); err == nil && t.Format(form) == start {
			return Key(Derive("period", subject, start)), nil
		}
	}
	return "", keyError(CodeInvalid, "the start passed to PeriodKey is not a valid date",
		"use one of the time layouts "+strings.Join(periodForms, ", "))
}
