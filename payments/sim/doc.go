// Package sim is a deterministic simulator. It runs unmodified production code in virtual time,
// injects faults and checks invariants. A seed produces the same trace on any machine.
//
// [Run] simulates the payment service.
//
// The Go API of the payment service has no stability promise, and may change in any release.
//
// # Scheduling
//
// Each request and background loop is a task that runs on a coroutine. Only one task runs at a
// time. It yields whenever it sleeps or calls a database, queue or provider. The seed determines
// the order of tasks that are ready at the same time. Production code starts concurrent work through
// its clock, so attempts and lease renewals are tasks too.
//
// Background work runs under App.Run (see [Options.Serve]) or as single turns of the same loops, which
// the simulator takes when work is due.
//
// # Faults
//
// Production code receives wrappers for its dependencies; the one for databases is [DB]. At each
// call, a wrapper can add a delay, lose the request or the response, deliver a duplicate, or pause
// or crash the process; see [Chaos]. A crash unwinds all tasks of the process, and any further call
// from it unwinds again, so only committed state survives.
//
// # Invariants
//
// An auditor observes committed rows, processor charges, queue messages, push notifications and
// HTTP responses. It stops the run at the first [Violation], which [Shrink] can minimize. To show
// that the checks can fail, each [Mutant] disables one safeguard and must cause a violation.
package sim
