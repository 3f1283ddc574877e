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
//
// # Modelling assumptions
//
// These choices decide the exact times in a timeline. Names such as hand_over are parameters.
//
// For requests, with times in seconds since the first request:
//   - Calls to the database, the queue and the push provider take no time. Neither does the phone's
//     status check, so the second attempt in the branch naive is sent at 10.00.
//   - A queued request's deadline is checked when it leaves the queue. The delay hand_over then passes
//     before the call to the card processor. The first request therefore leaves the queue at 12.00 and
//     is charged at 12.28.
//   - The first request leaves the queue at 9.95 in the branch D-race. In D-void-late it leaves at
//     3,700.00, after the record of its voided key has expired at 3,610.00.
//   - The branch formula-2 measures the queue wait from the load balancer (11.98 s). Measuring from
//     the phone adds 0.02 s and changes no result.
//   - In the branch refund, a recovery attempt takes 15 s, shared by the retry and the lookup.
//   - In the branch V, the phone retries its lost request at client_timeout. In M, the worker crashes
//     twice before acknowledging.
//   - In the branch six-ways, each design retries at most once, at 10.00.
//   - In the saga branches, a call to the airline has the latency network.
//
// For events and notifications:
//   - A relay reserves an event for relay_lease, which is 1.5 s so that the restarted relay can resend
//     at 14.00. With the production default of 15 s it would wait until 27.00. At 400.00 the relay
//     runs before the worker.
//   - A worker sends its push notification before it acknowledges the message, so a crash during the
//     push also causes a redelivery. In production, either can come first.
//   - The crashed worker's lease on the notification ends after 15 s and margin, at 30.50. The second
//     worker first runs at 44.50, and pushes then. In production it would poll, and push soon after
//     30.50.
//   - In the Kafka (K) branches the relay crashes once and w1 drains the log, with read_committed if
//     the producer is transactional. The output lists what a new consumer reads at the end.
//   - In the branch window, the notification cap covers one week and is kept in a separate database.
//
// For streams and Regions:
//   - The stream job's first checkpoint holds the merchant's opening balance. Replay starts 0.05 s
//     after a restore, and a checkpoint is reported complete when the next one is taken.
//   - The Region R1 fails after sending the event (at 20.00 in windows), and R2 takes over once the
//     replicated leases have expired.
//   - In the F2 branches, where two Regions accept the same request, relays and workers react within
//     0.05 s. An operator also adds other_amount to the merchant's balance, and F2 loses that update.
package story
