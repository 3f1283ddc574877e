package psp

import "time"

// Dispute is the PSP's record of a chargeback or an inquiry. Withdrawn and Reinstated each change
// at most once, from 0, so snapshots of a dispute can be applied in any order.
type Dispute struct {
	// ID is assigned by the PSP.
	ID string
	// ChargeID is Charge.ID of the disputed charge. It is empty if the charge was made through an
	// API that this service does not use.
	ChargeID string
	// Withdrawn is the amount taken from the PSP account, in minor units of Currency and without
	// fees. It is 0 for an inquiry, a dispute that moves no money.
	Withdrawn int64
	// Reinstated is the amount returned to the account, usually because the dispute was won.
	Reinstated int64
	// Currency is the charge's upper-case ISO 4217 code.
	Currency string
	// Reason is the cardholder's reason, such as "fraudulent".
	Reason string
	// Created is the creation time by the PSP's clock.
	Created time.Time
}
