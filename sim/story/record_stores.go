package story

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/sim"
)

// record notes what the stores of a Region do, below every seam, so that what is noted
// here was committed, whether or not the caller lived to see it.
func (st *stage) record(stores *payments.Stores) {
	st.copies = append(st.copies, *stores)
	switch {
	case st.env.keysDown:
		stores.Effects = effect.Split(deadKeys{}, payments.Charges(st.store))
	case st.env.afterClaim != nil:
		stores.Effects = effect.Split(effect.In(st.store), halfwayGuards{payments.Charges(st.store), st})
	}
	stores.Effects = recordedEffects{stores.Effects, st}
	stores.Refunds = recordedRefunds{stores.Refunds, st}
	stores.Outbox = recordedOutbox{stores.Outbox, st}
	stores.Inbox = recordedInbox{stores.Inbox, st}
	stores.Notify = recordedNotify{stores.Notify, st}
}

// tag is the step that the running task belongs to: a request that stood still
// keeps its own, whatever arrived meanwhile.
func (st *stage) tag() string {
	task := st.w.RunningTask()
	tag, known := st.tasks[task]
	if !known {
		tag = st.tagOf(st.w.Running())
		st.tasks[task] = tag
	}
	return tag
}

// tagOf is the step that a process is in: for an API server the request that
// arrived last.
func (st *stage) tagOf(node string) string {
	events := st.w.Trace().Events
	for i := len(events) - 1; i >= 0; i-- {
		if e := events[i]; e.Where == node && e.How == "arrives" {
			return strings.TrimPrefix(e.What, "http ")
		}
	}
	return st.tags[node]
}

// by names the holder of a token.
func (st *stage) by(token string) string {
	switch {
	case st.owners[token] != "":
		return st.owners[token]
	case strings.HasPrefix(token, "webhook-"):
		return "webhook"
	case strings.HasPrefix(token, "resolver-"):
		return "resolver"
	}
	return token
}

func at(t time.Time) Seconds { return Seconds(t.Sub(sim.Epoch)) }

type recordedEffects struct {
	effect.Store
	st *stage
}

func (e recordedEffects) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	st := e.st
	tag := st.tag()
	st.owners[b.Owner] = tag
	seen, err := e.Store.Begin(ctx, b)
	if err != nil {
		st.addLine(st.w.Running(), tag, "claim", "cannot record: "+err.Error())
		return seen, err
	}

	if b.Void {
		st.sawVoid(tag, b, seen)
		return seen, nil
	}

	if st.afterClaim != b.Owner {
		st.sawClaim(tag, b, seen)
	}

	st.sawRow(tag, b, seen)
	return seen, nil
}

// sawVoid notes what became of the question for a key.
func (st *stage) sawVoid(tag string, b effect.BeginParams, seen effect.Seen) {
	g, c := seen.Guard, seen.Key
	st.from[tag] = "ledger row"
	if g == nil {
		st.from[tag] = "key record"
		return
	}

	name := st.names.payment(string(g.ID))
	if g.ChangedBy != b.Owner {
		st.addLine("ledger", tag, "row", name+" is "+string(g.State)+" already: the key stays as it is")
		return
	}

	st.ids = append(st.ids, g.ID)
	st.transitions[g.ID] = append(st.transitions[g.ID],
		Transition{At: st.now(), To: string(g.State), By: tag})
	st.addLine("ledger", tag, "void",
		fmt.Sprintf("%s VOID under unique (%s, %s): it never ran and never will", name,
			b.Scope.Caller, keyName(b.Scope.Key)))
	scope := "payments:" + b.Scope.Caller + ":" + keyName(b.Scope.Key)
	switch {
	case c == nil:
	case c.Owner == b.Owner:
		st.claimed[b.Scope.Key+"keys"] = true
		st.addLine("keys", tag, "void", scope+" VOID, expires "+at(c.ExpiresAt).String())
	default:
		st.addLine("keys", tag, "claim", scope+" is "+string(c.State)+", owner "+st.by(c.Owner)+": left")
	}
}

// sawClaim notes what became of the claim.
func (st *stage) sawClaim(tag string, b effect.BeginParams, seen effect.Seen) {
	c := seen.Key
	scope := "payments:" + b.Scope.Caller + ":" + keyName(b.Scope.Key)
	switch {
	case st.env.keysDown:
		st.addLine("keys", tag, "claim", "the key store does not answer: the ledger alone decides")
	case c == nil:
		st.addLine("keys", tag, "claim", "no record")
	case c.Owner == b.Owner && c.State == effect.InProgress:
		known := b.Scope.Key + retryproof.Key(st.laneFor("keys"))
		was := map[bool]string{true: "had expired, which is absent", false: "was absent"}[st.claimed[known]]
		st.claimed[known] = true
		st.addLine("keys", tag, "claim", fmt.Sprintf("%s %s: IN_PROGRESS, %s, owner %s, until %s",
			scope, was,
			st.names.fingerprint(string(b.Fingerprint)), tag, at(c.Until)))
	case c.State == effect.InProgress:
		st.addLine("keys", tag, "claim",
			fmt.Sprintf("%s is IN_PROGRESS, owner %s, until %s", scope, st.by(c.Owner), at(c.Until)))
	case c.State == effect.ClaimVoid:
		st.from[tag] = "key record"
		st.addLine("keys", tag, "claim", scope+" is VOID")
	case c.Response != nil:
		st.from[tag] = "key record"
		st.addLine("keys", tag, "claim", scope+" is COMPLETE with the final answer")
	default:
		st.addLine("keys", tag, "claim",
			scope+" is COMPLETE with a pointer to "+st.names.payment(string(c.GuardID)))
	}
}

// sawRow notes what became of the ledger row.
func (st *stage) sawRow(tag string, b effect.BeginParams, seen effect.Seen) {
	g := seen.Guard
	if g == nil {
		return
	}

	name := st.names.payment(string(g.ID))
	if g.Owner == b.Owner && g.State == effect.Pending && !slices.Contains(st.ids, g.ID) {
		st.ids = append(st.ids, g.ID)
		st.transitions[g.ID] = append(st.transitions[g.ID],
			Transition{At: st.now(), To: string(g.State), By: tag})
		st.addLine("ledger", tag, "row", name+" PENDING, before any call")
		return
	}

	if st.from[tag] == "" && g.State != effect.Pending {
		st.from[tag] = "ledger row"
	}
	if g.State != effect.Pending {
		st.addLine("ledger", tag, "row", name+" is "+string(g.State))
	}
}

func (e recordedEffects) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	st := e.st
	seen, err := e.Store.TakeOver(ctx, a)
	if err != nil || seen.Guard == nil || seen.Guard.Owner != a.Owner {
		return seen, err
	}

	name := st.names.payment(string(seen.Guard.ID))
	if a.GuardOnly {
		st.addLine(st.w.Running(), st.tag(), "adopt",
			"picks up "+name+", "+string(seen.Guard.State)+", and asks the PSP again with "+name+
				":charge")
		return seen, nil
	}

	tag := st.by(a.Owner)
	what := tag + " takes over: the lease and its margin are over; "
	if !slices.Contains(st.ids, seen.Guard.ID) {
		st.ids = append(st.ids, seen.Guard.ID)
		st.transitions[seen.Guard.ID] = append(st.transitions[seen.Guard.ID],
			Transition{At: st.now(), To: string(seen.Guard.State), By: tag})
		what += "no row yet: " + name + " PENDING"
	} else {
		what += name + " is " + string(seen.Guard.State)
	}

	st.addLine("ledger", tag, "adopt", what)
	return seen, nil
}

func (e recordedEffects) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	st := e.st
	before := st.look(s.ID).Guard // without the rule "guard" its id is not the one that is asked for
	out, err := e.Store.Transition(ctx, s)
	if err != nil {
		return out, err
	}

	tag, name := st.by(s.By), st.names.payment(string(before.ID))
	if s.Inbox != nil {
		result := map[bool]string{true: "moves", false: "late"}[out.Moved]
		if out.Repeat {
			result = "dropped"
		}
		st.hooks = append(st.hooks, Webhook{st.now(), result})
	}

	if p, ok := out.Guard.Row.(payments.Payment); ok && out.Moved && s.To.Final() {
		st.changes = append(st.changes, change{
			ID:        name + " " + string(s.To),
			Merchant:  p.MerchantID,
			Amount:    p.Amount,
			Succeeded: s.To == effect.Succeeded,
			At:        st.w.Now(),
		})
	}

	switch {
	case out.Moved:
		st.transitions[before.ID] = append(st.transitions[before.ID],
			Transition{At: st.now(), From: string(before.State), To: string(s.To), By: tag})
		what := fmt.Sprintf("%s %s → %s", name, before.State, s.To)
		for _, event := range s.Events {
			st.names.event(event.ID)
			what += ", journal entries, outbox row " + st.names.show(event.ID)
		}
		st.from[tag] = map[bool]string{true: "charge", false: "ledger row"}[s.To.Final()]
		st.addLine("ledger", tag, "settle", what)
	case out.Repeat:
		st.addLine("webhook", tag, "settle", "evt_1 was seen before: dropped")
	case s.Inbox != nil:
		st.addLine("webhook", tag, "settle",
			"evt_1 is recorded; "+name+" is "+string(before.State)+" already: no move")
	default:
		st.addLine("ledger", tag, "settle",
			fmt.Sprintf("%s's completion fails: %s has another owner", tag, name))
	}

	if out.Completed {
		st.addLine("keys", tag, "complete",
			fmt.Sprintf("COMPLETE, %s, expires %s", holds(s.Complete.Response, name),
				at(s.Complete.ExpiresAt)))
	}
	return out, nil
}

func holds(a *effect.Response, name string) string {
	if a == nil {
		return "a pointer to " + name
	}
	return fmt.Sprintf("the final answer %d", a.Status)
}

func (e recordedEffects) Complete(ctx context.Context, c effect.Completion) (bool, error) {
	ok, err := e.Store.Complete(ctx, c)
	if ok && err == nil {
		tag := e.st.tag()
		e.st.addLine("keys", tag, "complete",
			fmt.Sprintf("rewritten: COMPLETE, %s, expires %s", holds(c.Response, "the row"),
				at(c.ExpiresAt)))
	}
	return ok, err
}

func (e recordedEffects) Get(ctx context.Context, l effect.GetParams) (effect.Seen, error) {
	seen, err := e.Store.Get(ctx, l)
	if tag := e.st.tag(); err == nil && e.st.w.Running() != "resolver" {
		e.st.from[tag] = "ledger row"
		if seen.Key != nil && seen.Key.Response != nil {
			e.st.from[tag] = "key record"
		}
	}
	return seen, err
}

type recordedOutbox struct {
	outbox.Store
	st *stage
}

func (o recordedOutbox) Finish(ctx context.Context, f outbox.FinishParams) ([]outbox.Row, error) {
	lost, err := o.Store.Finish(ctx, f)
	for _, row := range f.Sent {
		if len(lost) == 0 && err == nil {
			o.st.addLine(o.st.w.Running(), o.st.tag(), "delete",
				"deletes the outbox row "+o.st.names.show(row.ID))
		}
	}
	return lost, err
}

type recordedInbox struct {
	inbox.Store
	st *stage
}

func (i recordedInbox) Apply(ctx context.Context, a inbox.Apply) (bool, error) {
	st := i.st
	before := st.balances()[merchant]
	first, err := i.Store.Apply(ctx, a)
	event := st.names.show(a.Key.EventID)
	switch {
	case err != nil:
	case !first:
		st.addLine("ledger", st.tag(), "inbox", "the inbox has "+event+": nothing is credited")
	default:
		what := "one transaction: inbox row " + event
		for _, p := range a.Postings {
			if to, ok := strings.CutPrefix(p.Account, payments.MerchantAccount("")); ok {
				st.credits = append(st.credits,
					Credit{Merchant: to, Amount: p.Amount, Event: event, At: st.now()})
				do := "credit %s to"
				if p.Amount < 0 {
					do = "debit %s from"
				}
				what += fmt.Sprintf(", "+do+" %s (%s → %s)", amount(max(p.Amount, -p.Amount)), to,
					amount(before), amount(st.balances()[merchant]))
			}
		}
		for _, n := range a.Notifications {
			what += fmt.Sprintf(", intent (%s, %s) %s", event, n.Channel, n.State)
		}
		st.addLine("ledger", st.tag(), "inbox", what)
	}

	return first, err
}

type recordedNotify struct {
	notify.Store
	st *stage
}

func (n recordedNotify) Get(ctx context.Context, k notify.Key) (*notify.Record, error) {
	i, err := n.Store.Get(ctx, k)
	if err == nil && i != nil && i.State == notify.Sent {
		n.st.addLine(n.st.w.Running(), n.st.tag(), "intent", "the intent is SENT")
	}
	return i, err
}

func (n recordedNotify) MarkSent(ctx context.Context, k notify.Key, now time.Time) (bool, error) {
	ok, err := n.Store.MarkSent(ctx, k, now)
	if ok {
		n.st.addLine("ledger", n.st.tag(), "mark",
			"intent ("+n.st.names.show(k.EventID)+", "+k.Channel+") SENT")
	}
	return ok, err
}

// deadKeys is a key store that cannot be reached.
type deadKeys struct{}

var errKeysDown = retryproof.Reject(retryproof.CodeUnavailable, "the key store cannot be reached", nil)

func (deadKeys) ClaimKey(context.Context, effect.BeginParams) (*effect.KeyRecord, error) {
	return nil, errKeysDown
}
func (deadKeys) TakeOverKey(context.Context, effect.TakeOverParams) (*effect.KeyRecord, error) {
	return nil, errKeysDown
}
func (deadKeys) CompleteKey(context.Context, effect.Completion) (bool, error) {
	return false, errKeysDown
}
func (deadKeys) ReleaseKey(context.Context, effect.ReleaseParams) error { return errKeysDown }
func (deadKeys) LookKey(context.Context, effect.GetParams) (*effect.KeyRecord, error) {
	return nil, errKeysDown
}

// halfwayGuards lets something happen to A1 when it has claimed its key and comes to record
// its row: between two databases there is such a moment.
type halfwayGuards struct {
	effect.Guards
	st *stage
}

func (g halfwayGuards) RecordGuard(ctx context.Context, b effect.BeginParams) (*effect.Guard, error) {
	if st := g.st; st.tag() == "A1" {
		st.afterClaim = b.Owner
		st.sawClaim("A1", b, effect.Seen{Key: st.look(b.GuardID).Key})
		st.env.afterClaim(st)
	}
	return g.Guards.RecordGuard(ctx, b)
}
