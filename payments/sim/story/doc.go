// Package story runs the acceptance scenarios behind "retryproof-payments story": one payment that is
// retried at every hop, and variations of it called branches. The payment branches run the
// production service, [app.New], in several processes on the virtual clock of package
// sim.
//
// A scenario is data: a list of timed steps, the faults to inject and any parameter
// overrides. Its expected outcome is computed from the parameters and compared with the
// observed one, so changing a parameter changes both. Scenarios are defined in branch_*.go.
//
// Alternative designs are modelled by mutants, which disable one safeguard, and by small
// programs that share only the payment provider and the network with the service.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package story
