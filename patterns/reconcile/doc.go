// Package reconcile compares a provider's records (remote) with the application's own (local) for
// a period and reports the differences.
//
// Guarantees:
//   - Every entry that either side created in the period is compared once, and each difference
//     is reported with its [Kind].
//   - An unknown local outcome is resolved only by a final remote entry with the same amount. A
//     decline resolves it only if it is the sole remote entry and the whole time range around the
//     local record was listed. A missing entry resolves nothing, because a listing may lag.
//   - A failure to resolve one outcome is reported and does not block the others.
//   - Nothing is changed at the provider.
//
// The package does not repair any other difference; an operator must review it.
//
// Crash points: an interrupted run has resolved some unknown outcomes, each with its evidence, and
// returned no report. Run it again.
//
// Like the API for driver authors, this package may change in a minor release.
package reconcile
