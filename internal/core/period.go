package core

import (
	"strings"
	"time"
)

// periodForms are the time layouts that [PeriodKey] accepts for the start of a period: a month, a
// day or a minute, in the schedule's own time zone.
var periodForms = []string{"2006-01", "2006-01-02", "2006-01-02T15:04"}

// PeriodKey derives the idempotency key of a job that runs once per period, from the job's name
// (subject) and the period's start. A golden test pins the result, which must never change.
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
