package sim

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// Mutant disables one safeguard by changing the service's dependencies, configuration or clients.
// Production code is never modified. The function fields are optional, and mutants can be combined.
type Mutant struct {
	// Name identifies the safeguard that the mutant disables, as in "retryproof-payments explore --without
	// NAME".
	Name string
	// Description states what the system does without the safeguard.
	Description string
	// Violations lists the values of [Violation.Rule] that the mutant is expected to cause.
	// Simulations must find at least one of them.
	Violations []string

	// Rows returns a filter that changes the database rows that the service reads and writes. It is
	// called once per [World], so the filter applies to all processes and keeps its state across
	// restarts. now is a clock without skew.
	Rows func(now func() time.Time) RowFilter
	// Deps changes the dependencies of each process as it starts.
	Deps func(*Incarnation)
	// Config changes the service's configuration.
	Config func(*payments.Config)
	// Buyer changes the behavior of each simulated buyer before it starts.
	Buyer func(*Buyer)
	// Plan changes the simulation's plan so that the faults that expose the mutant are more likely.
	// A correct service must tolerate the changed plan.
	Plan func(*Plan)
}

// Incarnation is a process of a [Node] that is about to start, together with its dependencies,
// which [Mutant.Deps] may replace.
type Incarnation struct {
	*payments.Deps
	*link
	// API configures the HTTP API.
	API httpapi.Config

	conn       *DB
	middleware func(http.Handler) http.Handler
}

// Process returns the process that is about to start.
func (in *Incarnation) Process() *Process { return in.p }

// filter applies f to the database calls of this process only.
func (in *Incarnation) filter(f RowFilter) { in.DB = f.Wrap(in.DB) }

// mutantNames returns the names of the built-in mutants.
func mutantNames() []string {
	var names []string
	for _, m := range mutants {
		names = append(names, m.Name)
	}
	return names
}

// MutantOf returns the named built-in mutant. The error lists the valid names.
func MutantOf(name string) (Mutant, error) {
	for _, m := range mutants {
		if m.Name == name {
			return m, nil
		}
	}
	return Mutant{}, fmt.Errorf("unknown safeguard %q; valid safeguards: %s", name, strings.Join(mutantNames(), ", "))
}

// mutants is ordered by where each safeguard acts along a payment's path, from the client to the
// daily totals.
var mutants = []Mutant{
	{
		Name:        "key-before-send",
		Description: "the client generates a new idempotency key for every attempt",
		Violations:  []string{ViolationDoubleCharge},
		Buyer: func(b *Buyer) {
			b.KeyOf = func(i *Intent, try int) string { return fmt.Sprintf("%s-try-%d", i.Key, try) }
		},
	},
	{
		Name:        "scope-caller",
		Description: "idempotency keys are not scoped by caller",
		Violations:  []string{ViolationCrossCaller},
		Rows:        ignoreCaller,
		Plan: func(p *Plan) {
			p.SameKeys, p.Behavior.SameOrders, p.Buyers = true, true, max(p.Buyers, 2)
		},
	},
	{
		Name:        "fingerprint",
		Description: "a reused idempotency key gets its stored response even if the request differs",
		Violations:  []string{ViolationWrongAmount},
		Rows:        ignoreFingerprint,
		Plan:        (*Plan).edit,
	},
	{
		Name:        "guard",
		Description: "the link from an idempotency key to its payment expires, so a late retry creates a second payment",
		Violations:  []string{ViolationDoubleCharge, ViolationContradictory, ViolationLostEffect},
		Deps:        withoutDurableGuard,
	},
	{
		Name:        "intent-first",
		Description: "the payment is recorded only after the payment processor responds",
		Violations:  []string{ViolationLostEffect, ViolationVoidedRan, ViolationStuck},
		Deps:        recordAfterCall,
		Plan:        func(p *Plan) { p.Chaos.Crash = max(p.Chaos.Crash, 0.02) },
	},
	{
		Name:        "derived-psp-key",
		Description: "each charge attempt sends the payment processor a new idempotency key",
		Violations:  []string{ViolationDoubleCharge, ViolationLostEffect},
		Deps: func(in *Incarnation) {
			in.PSP = rekeyedCharges{in.PSP, func(psp.ChargeRequest) string { return entropy.Token(in.Rand) }}
		},
	},
	{
		Name:        "unknown",
		Description: "a payment is recorded as FAILED when the call to the payment processor times out",
		Violations:  []string{ViolationLostEffect, ViolationDoubleCharge},
		Deps:        func(in *Incarnation) { in.PSP = timeoutAsDecline{in.PSP} },
		Plan:        func(p *Plan) { p.Behavior.PayAgain = 1 },
	},
	{
		Name:        "pointer",
		Description: "retries still get the stored 202 Accepted response after the payment has succeeded or failed",
		Violations:  []string{ViolationContradictory},
		Rows:        replayPendingResponse,
	},
	{
		Name:        "owner-check",
		Description: "an attempt stores its result without checking that it still holds the lease",
		Violations:  []string{ViolationContradictory},
		Deps:        withoutFencing("api"),
	},
	{
		Name:        "takeover-reads-guard",
		Description: "a retry that takes over an expired lease ignores the existing payment and recreates it",
		Violations:  []string{ViolationContradictory, ViolationDoubleCharge, ViolationVoidedRan, ViolationFalseNotDone},
		Deps:        forgetOnTakeover,
		Plan: func(p *Plan) {
			p.expireProcessorKeys(100 * time.Second)
			p.Chaos.Crash, p.Behavior.Late, p.Behavior.Edit = 0.05, 1, 0
			p.NoWebhooks = true // one would end the payment before its lease expires
		},
	},
	{
		Name:        "lease-margin",
		Description: "a lease is used as a lock, without a clock skew margin or fencing",
		Violations:  []string{ViolationContradictory},
		Deps:        withoutFencing("api"),
		Config:      func(c *payments.Config) { c.Margin = 1 },
		Plan:        func(p *Plan) { p.Chaos.Skew = max(p.Chaos.Skew, 3*time.Second) },
	},
	{
		Name:        "deadline",
		Description: "a request's deadline ignores the time that it spent queued before reaching the handler",
		Violations:  []string{ViolationDoubleCharge, ViolationLostEffect},
		Deps:        func(in *Incarnation) { in.API.Arrived = nil },
		Plan: func(p *Plan) {
			p.trustDeadline()
			p.Chaos.Queue, p.Chaos.MaxQueue = max(p.Chaos.Queue, 0.2), 20*time.Second
		},
	},
	{
		Name: "void",
		Description: "a payment status check returns 404 for an unused idempotency key, " +
			"but does not block a delayed request with that key",
		Violations: []string{ViolationDoubleCharge, ViolationLostEffect},
		Buyer:      func(b *Buyer) { b.StatusRequest = getPayment },
		Plan: func(p *Plan) {
			p.Behavior.CheckStatus, p.Behavior.ShortTimeout = 1, 1
			p.Chaos.Queue, p.Chaos.MaxQueue = max(p.Chaos.Queue, 0.3), 6*time.Second
		},
	},
	{
		Name:        "transitions",
		Description: "background recovery writes a payment's outcome even if another process has changed the payment's state",
		Violations:  []string{ViolationContradictory},
		Deps:        withoutFencing("resolver"),
		Plan:        (*Plan).deliverWebhooksOnly,
	},
	{
		Name:        "commit-readback",
		Description: "an unacknowledged COMMIT is treated as a rollback, and the payment is recorded as FAILED",
		Violations:  []string{ViolationLostEffect, ViolationDoubleCharge, ViolationContradictory},
		Deps:        assumeRollback,
		Plan: func(p *Plan) {
			p.Chaos.Late = max(p.Chaos.Late, 0.05)
			p.Behavior.TrustDeadline = false // unsafe with late commits
		},
	},
	{
		Name: "release-mark",
		Description: "a failed attempt deletes its idempotency key record instead of leaving a tombstone, so " +
			"a delayed write from that attempt can still take effect",
		Violations: []string{ViolationFalseNotDone},
		Rows:       deleteReleased,
		Plan: func(p *Plan) {
			p.Chaos.Late, p.Chaos.MaxLate, p.Chaos.Reject = 0.25, 30*time.Second, 0.25
			p.Behavior.TrustNotDone, p.Behavior.TrustDeadline, p.SkipPending = 1, false, false
		},
	},
	{
		Name:        "psp-window",
		Description: "charges and refunds are retried after their idempotency key has expired at the payment processor",
		Violations:  []string{ViolationDoubleCharge, ViolationWrongAmount, ViolationLostEffect},
		Config: func(c *payments.Config) {
			c.PSPWindow, c.PSPWindowMargin = 10*365*24*time.Hour, time.Hour
		},
		Plan: func(p *Plan) {
			p.expireProcessorKeys(100 * time.Second)
			p.Partition = Partition{From: time.Second, For: 3 * time.Minute}
		},
	},
	{
		Name:        "refund-key",
		Description: "each refund attempt sends the payment processor a new idempotency key",
		Violations:  []string{ViolationWrongAmount},
		Deps:        func(in *Incarnation) { in.PSP = randomRefundKeys{in.PSP, in.Rand} },
		Plan:        func(p *Plan) { p.Behavior.Refund, p.SkipPending = 1, false },
	},
	{
		Name:        "outbox-in-tx",
		Description: "events are sent after the commit instead of through the outbox",
		Violations:  []string{ViolationLostEvent, ViolationLostEffect},
		Deps:        publishAfterCommit,
	},
	{
		Name:        "stored-event-id",
		Description: "the outbox relay generates a new message ID for every send",
		Violations:  []string{ViolationDoubleCredit},
		Deps: func(in *Incarnation) {
			in.Queue = queueHook{Queue: in.Queue, send: func(m *queue.Message) {
				m.ID += ":" + entropy.Token(in.Rand)
			}}
			deduplicateBy(in, cutRandomSuffix)
		},
	},
	{
		Name:        "ack-before-delete",
		Description: "the outbox relay deletes an event even if sending it failed",
		Violations:  []string{ViolationLostEvent},
		Deps:        func(in *Incarnation) { in.Queue = fireAndForget{in.Queue} },
	},
	{
		Name:        "inbox",
		Description: "the merchant is credited again each time a payment event is redelivered",
		Violations:  []string{ViolationDoubleCredit},
		Deps: func(in *Incarnation) {
			deduplicateBy(in, func(*queue.Delivery) string { return ":" + entropy.Token(in.Rand) })
		},
	},
	{
		Name:        "inbox-in-tx",
		Description: "the consumer commits its inbox row first and credits the merchant in a separate transaction",
		Violations:  []string{ViolationLostEffect, ViolationMissingNotice},
		Deps:        markInboxSeparately,
	},
	{
		Name: "finish-unfinished",
		Description: "an unsent push notification is never retried, " +
			"neither when its event is redelivered nor in the background",
		Violations: []string{ViolationMissingNotice},
		Deps:       notifyOnlyOnce,
	},
	{
		Name:        "intent-record",
		Description: "the push notification is sent again each time its event is redelivered",
		Violations:  []string{ViolationStacked},
		Deps:        notifyOnEveryDelivery,
	},
	{
		Name:        "replace-id",
		Description: "a duplicate push notification is shown next to the first instead of replacing it",
		Violations:  []string{ViolationStacked},
		Deps:        func(in *Incarnation) { in.Push = withoutReplaceID{in.Push} },
	},
	{
		Name:        "primary-reads",
		Description: "idempotency keys are looked up on a replica with 3 s of lag",
		Violations:  []string{ViolationContradictory},
		Rows:        readFromReplica,
	},
	{
		Name: "dedup-session",
		Description: "the consumer relies on a Kafka-style idempotent producer, " +
			"which deduplicates only until the producer restarts",
		Violations: []string{ViolationDoubleCredit},
		Deps:       trustQueue,
		Plan:       func(p *Plan) { p.Log, p.Regions = &Log{}, nil },
	},
	{
		Name: "dedup-window",
		Description: "the consumer relies on the queue's 10 s deduplication window, " +
			"but the outbox relay may resend an event after 15 s",
		Violations: []string{ViolationDoubleCredit},
		Deps:       trustQueue,
		Plan:       onQueue(func(f *queue.Features) { f.DedupWindow = 10 * time.Second }),
	},
	{
		Name: "dedup-group",
		Description: "the consumer relies on the queue's deduplication within a message group, " +
			"but each outbox relay process uses different group IDs",
		Violations: []string{ViolationDoubleCredit},
		Deps: func(in *Incarnation) {
			suffix := fmt.Sprintf(" by %s since %v", in.p.Name, in.w.now)
			in.Queue = queueHook{Queue: in.Queue, send: func(m *queue.Message) { m.Group += suffix }}
			trustQueue(in)
		},
		Plan: onQueue(func(f *queue.Features) { f.DedupScope = queue.DedupPerGroup }),
	},
	{
		Name: "dedup-id",
		Description: "the queue deduplicates by content and message bodies have no event ID, so distinct " +
			"events are dropped as duplicates",
		Violations: []string{ViolationLostEffect},
		Deps:       omitIDsFromBody,
		Plan: func(p *Plan) {
			p.Queue, p.Log = queuememory.Config{ContentBasedDedup: true}, nil
		},
	},
	{
		Name: "home-region",
		Description: "each region writes idempotency keys and payments to its own database replica, not " +
			"to a single primary",
		Violations: []string{ViolationDoubleCredit, ViolationUnbalanced, ViolationContradictory, ViolationStacked, ViolationStuck},
		Deps: func(in *Incarnation) {
			in.API.Regions = nil
			if in.p.region > 0 {
				in.conn.db = in.w.Database(in.p.region)
			}
		},
		Plan: func(p *Plan) {
			p.twoRegions(3 * time.Second)
			p.Regions.Route, p.Chaos.Duplicate = true, max(p.Chaos.Duplicate, 0.5)
		},
	},
	{
		Name:        "derived-event-id",
		Description: "outbox event IDs are random instead of derived from the payment",
		Violations:  []string{ViolationDoubleCredit, ViolationSinkWrong}, // the latter if a debit is repeated
		Deps:        randomEventIDs,
		Plan:        failingHome,
	},
	{
		Name:        "region-free-key",
		Description: "the standby region adds its name to the idempotency keys that it sends to the payment processor",
		Violations:  []string{ViolationDoubleCharge, ViolationLostEffect},
		Deps: func(in *Incarnation) {
			if in.p.region > 0 {
				in.PSP = rekeyedCharges{in.PSP, func(r psp.ChargeRequest) string { return r.Reference + ":R2:1" }}
			}
		},
		Plan: failingHome,
	},
	{
		Name: "full-flush",
		Description: "after a restart, the daily totals job does not roll back the totals written since its " +
			"last checkpoint",
		Violations: []string{ViolationSinkWrong},
		Rows:       skipFlush,
		Plan:       crashingTotals(Totals{Zones: true}),
	},
	{
		Name: "barrier-tag",
		Description: "the daily totals job tags totals written after a checkpoint as included in it, so a restart from " +
			"that checkpoint does not roll them back",
		Violations: []string{ViolationSinkWrong},
		Rows:       tagByCompletion,
		Plan:       crashingTotals(Totals{Zones: true}),
	},
	{
		Name:        "checkpointed-dedup",
		Description: "the daily totals job deduplicates in a cache that is not rolled back with its checkpoint",
		Violations:  []string{ViolationSinkWrong},
		Rows:        deduplicateInCache,
		Plan:        crashingTotals(Totals{}),
	},
	{
		Name:        "watermark-floor",
		Description: "a restart resets the daily totals job's event-time watermark, so it counts late duplicates again",
		Violations:  []string{ViolationSinkWrong},
		Rows:        resetWatermark,
		Plan:        lateOrders,
	},
	{
		Name:        "event-time-expiry",
		Description: "the daily totals job expires its deduplication IDs after 2 h of processing time, not event time",
		Violations:  []string{ViolationSinkWrong},
		Rows:        expireByProcessingTime,
		Plan:        crashingTotals(Totals{Redeliver: true, Downtime: 3 * time.Hour}),
	},
}
