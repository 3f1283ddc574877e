// Package check verifies that the timeouts, leases and retention periods of a system are safe in
// combination, from the client's timeout to the inbox's retention.
//
// Each component validates its own settings, but some mistakes span two of them, such as a server
// that expires idempotency keys while its clients are still retrying. Describe the system in a
// [Config] and call [Config.Report]. The command "retryproof check config" does the same for a
// YAML or JSON file.
//
// Like the API for driver authors, this package may change in a minor release.
//
// # Guarantees
//
//   - Report lists every failing rule with its formula and values. An [Error] can duplicate or
//     lose an operation. A [Warn] finding wastes time or work, raises alerts, or could not be checked.
//   - Nothing is skipped silently. A rule with a missing value is a warning, and omitted
//     components are listed.
//
// The package checks settings, not code, and cannot tell whether they match the deployed values.
// It performs no I/O.
package check
