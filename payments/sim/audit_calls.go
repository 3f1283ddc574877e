package sim

// Each call to a provider needs its own claim: a committed write that gives the operation's lease
// to a new attempt. The processor's idempotency keys and the phone's replace IDs hide an extra call
// from the other checks, but a provider without them would execute it.

// isClaim reports whether a write to an operation's row starts an attempt.
func isClaim(row *Access) bool {
	owner := Column(operationsTable, row.New, "lease_owner").Text
	return owner != "" && owner != Column(operationsTable, row.Old, "lease_owner").Text
}

// called counts a call named op, which p is about to send to the processor for the payment or
// refund t. It is a violation if t has more calls than claims, the committed writes that each start
// one attempt.
func (a *auditor) called(p *Process, op string, t *transfer) {
	if n := a.w.Node(p.Name); n == nil || n.p != p {
		return // p runs another program than the payment service
	}

	t.calls++
	if t.calls > t.claims && !a.externalOnly {
		a.violate(ViolationUnclaimedCall, "%q was called %d times for %s, under %d claims",
			op, t.calls, t.id, t.claims)
	}
}
