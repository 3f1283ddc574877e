package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// Mutant replaces one rule by what somebody without it would do. Mutants live here,
// never in production code: a twin wraps what a process is handed, or changes what
// a phone does, and the system around it stays the same.
type Mutant struct {
	// Rule is the rule's name, as in `explore --without RULE`.
	Rule string
	// Instead says what the twin does.
	Instead string
	// Harms are the harms that may come of it; one of them must be found.
	Harms []string
	// Stores replaces the databases.
	Stores func(*payments.Stores)
	// Deps wraps what a node's life is handed.
	Deps func(*Life)
	// Totals stands between the job of the totals and a database in memory; now is the job's clock.
	Totals func(db *memory.Store, now func() time.Time) store.DB
	// Config changes the configuration.
	Config func(*payments.Config)
	// Phone changes how buyers behave.
	Phone func(*Buyer)
	// World changes the world before it begins, in what a system with all rules
	// withstands: more skew, longer pauses.
	World func(*Plan)
}

// Life is one life of a node as it begins, with what it is handed.
type Life struct {
	*payments.Deps
	*seam
}

// Process is who lives it.
func (l *Life) Process() *Process { return l.p }

// Mutants are the rules that can be switched off, in the order of a payment's way
// through the system.
func Mutants() []Mutant { return slices.Clone(twins) }

// Rules are the names of the rules that can be switched off, in Mutants' order.
func Rules() []string {
	var names []string
	for _, t := range twins {
		names = append(names, t.Rule)
	}
	return names
}

// MutantOf returns the twin of a rule; the error lists the rules.
func MutantOf(rule string) (Mutant, error) {
	for _, t := range twins {
		if t.Rule == rule {
			return t, nil
		}
	}
	return Mutant{}, fmt.Errorf("there is no rule %q; the rules are %s", rule, strings.Join(Rules(), ", "))
}

// twins has a row for each rule; what they wrap with is in the files beside this one.
var twins = []Mutant{
	{Rule: "key-before-send", Instead: "the client makes a key for every attempt", Harms: []string{ViolationDoubleCharge},
		Phone: func(b *Buyer) {
			b.KeyOf = func(i *Intent, try int) string { return fmt.Sprintf("%s-try-%d", i.Key, try) }
		}},
	// The payment's id still names the caller: only the key record is shared.
	{Rule: "scope-caller", Instead: "key records are found by the key alone, whoever sends it", Harms: []string{ViolationCrossCaller},
		World: func(p *Plan) { p.SameKeys, p.Habits.SameOrders, p.Buyers = true, true, max(p.Buyers, 2) },
		Stores: func(stores *payments.Stores) {
			plain(stores).claimKey = func(s retryproof.Scope) retryproof.Scope { return retryproof.Scope{Key: s.Key} }
		}},
	{Rule: "fingerprint", Instead: "a key that is known is replayed, whatever the request now says", Harms: []string{ViolationWrongAmount},
		World:  (*Plan).edit,
		Stores: func(s *payments.Stores) { s.Effects = meaningless{s.Effects} }},
	// The key record knows the payment for as long as it is kept, and nothing else does.
	{Rule: "guard", Instead: "payments have random ids and no unique key; only the key record, which expires, knows the payment",
		Harms: []string{ViolationDoubleCharge, ViolationContradictory, ViolationLostEffect},
		Stores: func(s *payments.Stores) {
			s.Effects = &randomIDs{plainStore: plain(s), drawn: map[string]retryproof.ID{}}
		},
		Deps: func(l *Life) {
			l.PSP = keyOfCharge{l.PSP, func(r psp.ChargeRequest) string { return r.Reference + ":charge" }}
		}},
	{Rule: "intent-first", Instead: "the payment's row is written after the processor has answered", Harms: []string{ViolationLostEffect, ViolationVoidedRan, ViolationStuck},
		World: func(p *Plan) { p.Chaos.Crash = max(p.Chaos.Crash, 0.02) },
		Stores: func(s *payments.Stores) {
			s.Effects = &lateRows{plainStore: plain(s), begun: map[string]effect.BeginParams{}}
		}},
	{Rule: "derived-psp-key", Instead: "every call to the processor has a fresh key", Harms: []string{ViolationDoubleCharge, ViolationLostEffect},
		Deps: func(l *Life) {
			l.PSP = keyOfCharge{l.PSP, func(psp.ChargeRequest) string { return entropy.Token(l.Rand) }}
		}},
	{Rule: "unknown", Instead: "a call to the processor that times out is stored as FAILED", Harms: []string{ViolationLostEffect, ViolationDoubleCharge},
		World: func(p *Plan) { p.Habits.PayAgain = 1 },
		Deps:  func(l *Life) { l.PSP = timedOut{l.PSP} }},
	{Rule: "pointer", Instead: "a 202 is stored and replayed byte for byte, like any answer", Harms: []string{ViolationContradictory},
		Stores: func(s *payments.Stores) { s.Effects = bytesForBytes{s.Effects} }},
	{Rule: "owner-check", Instead: "an attempt completes with UPDATE … WHERE id, whoever owns the record by then", Harms: []string{ViolationContradictory},
		Stores: anyOwnerCompletes},
	{Rule: "takeover-reads-guard", Instead: "a takeover believes the key record and writes the payment's row anew", Harms: []string{ViolationContradictory, ViolationDoubleCharge, ViolationVoidedRan},
		World: func(p *Plan) {
			p.forgetKeys(100 * time.Second)
			p.Chaos.Crash, p.Habits.Late = max(p.Chaos.Crash, 0.02), 1
		},
		Stores: func(s *payments.Stores) { s.Effects = blindly{plain(s)} }},
	// Alone it harms nobody, since the owner check fences the slower owner; whoever believes in leases has
	// no owner check.
	{Rule: "lease-margin", Instead: "a lease is a lock: taken over at its end by any clock, and trusted without a fence", Harms: []string{ViolationContradictory},
		World:  func(p *Plan) { p.Chaos.Skew = max(p.Chaos.Skew, 3*time.Second) },
		Config: func(c *payments.Config) { c.Margin = 1 },
		Stores: anyOwnerCompletes},
	{Rule: "deadline", Instead: "a request has arrived when its handler sees it, however long it waited in front of it", Harms: []string{ViolationDoubleCharge, ViolationLostEffect},
		World: func(p *Plan) {
			p.trust()
			p.Chaos.Queue, p.Chaos.MaxQueue = max(p.Chaos.Queue, 0.2), 20*time.Second
		},
		Deps: func(l *Life) { l.Arrived = nil }},
	{Rule: "void", Instead: "the question what became of a key only looks: nothing found is 404, and nothing is written", Harms: []string{ViolationDoubleCharge, ViolationLostEffect},
		World: func(p *Plan) {
			p.Habits.Ask, p.Habits.Hurry = 1, 1
			p.Chaos.Queue, p.Chaos.MaxQueue = max(p.Chaos.Queue, 0.3), 6*time.Second
		},
		Phone: func(b *Buyer) { b.Question = lookAtKey }},
	{Rule: "transitions", Instead: "the webhook and the resolver write the state they know, whatever is there", Harms: []string{ViolationContradictory},
		World: (*Plan).hearWebhooksOnly,
		Stores: func(stores *payments.Stores) {
			plain(stores).maySettle = func(g *effect.Guard, s effect.TransitionParams) bool { return s.Complete == nil || s.Moves(g) }
		}},
	{Rule: "commit-readback", Instead: "a COMMIT without an answer is taken for a rollback, and the failure is recorded",
		Harms: []string{ViolationLostEffect, ViolationDoubleCharge, ViolationContradictory},
		World: func(p *Plan) { p.Chaos.Late, p.Habits.Trust = max(p.Chaos.Late, 0.05), false }, // trust needs a world without late commits
		Deps:  func(l *Life) { l.Store.Effects = rolledBack{l.Store.Effects} }},
	{Rule: "release-mark", Instead: "a key that is given back is deleted: what is not there is taken for never sent", Harms: []string{ViolationToldNothingRan},
		World: func(p *Plan) {
			p.Chaos.Late, p.Chaos.MaxLate, p.Chaos.Refuse = 0.25, 30*time.Second, 0.25
			p.Habits.Believe, p.Habits.Trust, p.Config.ResolveUnknownOnly = 1, false, false
		},
		Stores: func(s *payments.Stores) { plain(s).unmarked = true }},
	// The repeat may also be declined, so that a payment is FAILED that was charged before.
	{Rule: "psp-window", Instead: "a charge or a refund is repeated under its key however old the key is", Harms: []string{ViolationDoubleCharge, ViolationWrongAmount, ViolationLostEffect},
		World: func(p *Plan) {
			p.forgetKeys(100 * time.Second)
			p.Silence = Silence{From: time.Second, For: 3 * time.Minute}
		},
		Config: func(c *payments.Config) { c.PSPWindow, c.PSPWindowMargin = 10*365*24*time.Hour, time.Hour }},
	{Rule: "refund-key", Instead: "every call of a refund to the processor has a fresh key", Harms: []string{ViolationWrongAmount},
		World: func(p *Plan) { p.Habits.Refund, p.Config.ResolveUnknownOnly = 1, false },
		Deps:  func(l *Life) { l.PSP = freshRefunds{l.PSP, l.Rand} }},
	{Rule: "outbox-in-tx", Instead: "the event is sent to the queue after the transaction, by whoever committed it", Harms: []string{ViolationLostEvent, ViolationLostEffect},
		Deps: func(l *Life) { l.Store.Effects = publishing{l.Store.Effects, l.Queue} }},
	// The consumer knows a message by its id, as before; only that id now says which send it was.
	{Rule: "stored-event-id", Instead: "the relay makes an id for every send, and the inbox keys on it", Harms: []string{ViolationDoubleCredit},
		Deps: func(l *Life) {
			l.Queue = namedBySend{l.Queue, l.Rand}
			marksMessages(l, ownID)
		}},
	{Rule: "ack-before-delete", Instead: "the outbox row is deleted when the send returns, whatever it returned", Harms: []string{ViolationLostEvent},
		Deps: func(l *Life) { l.Queue = fireAndForget{l.Queue} }},
	{Rule: "inbox", Instead: "every delivery of an event credits the merchant", Harms: []string{ViolationDoubleCredit},
		Deps: func(l *Life) {
			l.Store.Inbox = byMessage{l.Store.Inbox, func(a inbox.Apply) string { return a.Key.EventID + ":" + entropy.Token(l.Rand) }}
		}},
	{Rule: "inbox-in-tx", Instead: "the message is marked as seen in a transaction of its own, before the credit", Harms: []string{ViolationLostEffect, ViolationMissingNotice},
		Deps: func(l *Life) { l.Store.Inbox = apart{l.Store.Inbox} }},
	{Rule: "finish-unfinished", Instead: "a message that was seen before is deleted and nothing else, and nobody looks for notifications that are due", Harms: []string{ViolationMissingNotice},
		Deps: func(l *Life) {
			s := &sawBefore{Store: l.Store.Inbox, repeats: map[string]bool{}}
			l.Store.Inbox, l.Store.Notify = s, unfinished{l.Store.Notify, s}
		}},
	{Rule: "intent-record", Instead: "every delivery of an event pushes; nobody remembers that it was sent", Harms: []string{ViolationStacked},
		Deps: func(l *Life) { l.Store.Notify = forgetful{l.Store.Notify} }},
	{Rule: "replace-id", Instead: "a push has no replace id", Harms: []string{ViolationStacked},
		Deps: func(l *Life) { l.Push = stacking{l.Push} }},
	{Rule: "primary-reads", Instead: "records are looked up on a replica that lags up to 3 s; only what is not there is written to the primary",
		Harms: []string{ViolationContradictory},
		Stores: func(s *payments.Stores) {
			s.Effects = &replica{Store: s.Effects, was: map[retryproof.Scope][]snapshot{}}
		}},
	{Rule: "dedup-session", Instead: "an idempotent producer writes each event once: the inbox marks records of the log, not events", Harms: []string{ViolationDoubleCredit},
		World: func(p *Plan) { p.Log = &Log{} }, Deps: trustsTheQueue},
	{Rule: "dedup-window", Instead: "the queue drops repeats for 10 s, and a relay's lease lasts 15 s; the inbox marks messages, not events", Harms: []string{ViolationDoubleCredit},
		World: onQueue(func(f *queue.Features) { f.DedupWindow = 10 * time.Second }), Deps: trustsTheQueue},
	{Rule: "dedup-group", Instead: "each start of a relay sends in groups of its own, and the queue compares ids within a group; the inbox marks messages, not events", Harms: []string{ViolationDoubleCredit},
		World: onQueue(func(f *queue.Features) { f.DedupScope = queue.DedupPerGroup }),
		Deps: func(l *Life) {
			l.Queue = regrouped{l.Queue, fmt.Sprintf(" by %s since %v", l.p.Name, l.w.now)}
			trustsTheQueue(l)
		}},
	// SQS compares the body of a message and not its attributes; here they travel behind the type.
	{Rule: "dedup-id", Instead: "the queue compares bodies, and a body says who pays whom how much; the ids are in its attributes", Harms: []string{ViolationLostEffect},
		World: func(p *Plan) { p.Queue, p.Log = queuememory.Config{ContentBasedDedup: true}, nil },
		Deps:  func(l *Life) { l.Queue = plainBodies{l.Queue} }},
	{Rule: "home-region", Instead: "every Region claims, and writes, in its own copy of the records", Harms: []string{ViolationDoubleCredit, ViolationUnbalancedBook, ViolationContradictory},
		World: func(p *Plan) {
			p.twoRegions(3 * time.Second)
			p.Regions.Route, p.Chaos.Copy = true, max(p.Chaos.Copy, 0.5)
		},
		Deps: func(l *Life) {
			if l.p.alone = true; l.p.region > 0 {
				l.Store = l.stores(l.w.places[l.p.region].stores)
			}
		}},
	// The consumer knows an event by its id, as before.
	{Rule: "derived-event-id", Instead: "an event's id is made at random and stored with it", Harms: []string{ViolationDoubleCredit}, World: failingHome,
		Deps: func(l *Life) {
			l.Store.Effects = randomEvents{l.Store.Effects, l.Rand}
			marksMessages(l, ownID)
		}},
	{Rule: "region-free-key", Instead: "the second Region puts its name into its keys at the processor", Harms: []string{ViolationDoubleCharge}, World: failingHome,
		Deps: func(l *Life) {
			if l.p.region > 0 {
				l.PSP = keyOfCharge{l.PSP, func(r psp.ChargeRequest) string { return r.Reference + ":R2:1" }}
			}
		}},
	{Rule: "full-flush", Instead: "a job that starts again only writes what it reads again", Harms: []string{ViolationSinkWrong}, World: crashing(Totals{Zones: true}),
		Totals: noFlush},
	{Rule: "barrier-tag", Instead: "results are tagged with the last checkpoint that is known to be complete", Harms: []string{ViolationSinkWrong}, World: crashing(Totals{Zones: true}),
		Totals: taggedByCompletion},
	{Rule: "checkpointed-dedup", Instead: "a cache remembers which changes were read, and a job that starts again does not set it back", Harms: []string{ViolationSinkWrong}, World: crashing(Totals{}),
		Totals: seenOutside},
	{Rule: "watermark-floor", Instead: "the watermark is not saved, and begins at nothing when the job starts again", Harms: []string{ViolationSinkWrong}, World: lateOrders,
		Totals: noFloor},
	{Rule: "event-time-expiry", Instead: "an id is forgotten 2 h after it was written, by the clock", Harms: []string{ViolationSinkWrong}, World: crashing(Totals{Older: true, Away: 3 * time.Hour}),
		Totals: expiredByClock},
}
