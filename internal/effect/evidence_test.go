package effect_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

func proof(name string, seconds float64) *effect.Evidence {
	return &effect.Evidence{Name: name, Kind: effect.EvidenceAlert, By: "r1", Seen: "it", At: at(seconds)}
}

// because gives the reason for a move, notes what is kept without one.
func because(e *effect.Evidence) func(*effect.TransitionParams) {
	return func(s *effect.TransitionParams) { s.Evidence = e }
}

func notes(e *effect.Evidence) func(*effect.TransitionParams) {
	return func(s *effect.TransitionParams) { s.Note = e }
}

// kept are the names of the evidence about the guard.
func (r *records) kept() string {
	r.Helper()
	list, err := r.Evidence(r.Context(), r.id)
	if err != nil {
		r.Fatal(err)
	}
	names := make([]string, len(list))
	for i, e := range list {
		names[i] = e.Name
		if e.GuardID != r.id || e.By != "r1" || e.Seen != "it" || e.Kind != effect.EvidenceAlert {
			r.Errorf("got %+v, want what was given, about %s", e, r.id)
		}
	}
	return strings.Join(names, " ")
}

func TestEvidenceIsKeptWithTheMoveAndANoteWithoutOne(t *testing.T) {
	r := newRecords(t)
	r.is(r.settle("W", effect.Failed, 0, anybody, notes(proof("early", 0))), "free; nothing")
	first := r.begin("A1", 0)
	r.is(r.kept(), "")
	r.is(r.settle("A2", effect.Failed, 1, because(proof("a stranger's", 1))), first)
	unknown := "IN_PROGRESS A1 until 5; UNKNOWN by A1 next 5"
	r.is(r.settle("A1", effect.Unknown, 5, because(proof("c", 5)), notes(proof("b", 5))), "moved noted "+unknown)
	r.is(r.settle("W", effect.Void, 6, notes(proof("b", 9)), anybody, func(s *effect.TransitionParams) { s.From = nil }), unknown) // the first of a name stays
	r.is(r.settle("W", effect.Void, 6, notes(proof("z", 4)), because(proof("x", 1)), func(s *effect.TransitionParams) { s.From = nil }), "noted "+unknown)
	r.is(r.settle("W", effect.Succeeded, 7, anybody, because(proof("b", 1))), "moved IN_PROGRESS A1 until 5; SUCCEEDED by W")
	r.is(r.kept(), "z b c") // by time, then by name
	r.is(r.of("K2").kept(), "")
}

// Evidence says that something was done: an owner who believes that nothing was does not release it.
func TestGuardWithEvidenceIsNotReleased(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	r.is(r.settle("W", effect.Failed, 1, notes(proof("seen", 1)), func(s *effect.TransitionParams) { s.From = nil }), "noted IN_PROGRESS A1 until 5; PENDING A1 until 5")
	r.is(r.release("A1", 2, 99), "free; PENDING A1 until 5")
	r.is(r.takeOver("B", "A1", 7), "IN_PROGRESS B until 12; PENDING B tries 1 until 12")
	r.is(r.release("B", 8, 99), "free; PENDING B tries 1 until 12")
	r.is(r.settle("B", effect.Unknown, 8), "moved free; UNKNOWN by B tries 1 next 8")
}

func credit(ref string, amount int64) []ledger.Posting {
	return []ledger.Posting{{Account: "merchant:m1", Currency: "USD", Amount: amount, Ref: ref}, {Account: "transit", Currency: "USD", Amount: -amount, Ref: ref}}
}

// beside is what settlements have written beside their guard: m1's balance, and the events that wait.
func (r *records) beside() string {
	r.Helper()
	balance, err := ledger.Balance(r.Context(), r.db, "merchant:m1", "USD")
	stats, statsErr := outbox.In(r.db).Stats(r.Context())
	if err != nil || statsErr != nil {
		r.Fatal(err, statsErr)
	}
	return fmt.Sprint(balance, " ", stats.Waiting)
}

// delivered settles because of a message, with a posting, an event and a note.
func delivered(id string) func(*effect.TransitionParams) {
	return func(s *effect.TransitionParams) {
		s.Fenced, s.Inbox, s.Note = false, &core.InboxKey{Consumer: "webhook", Source: "psp", EventID: id}, proof(id, 1)
		s.Postings, s.Events = credit(string(s.ID), 3000), []retryproof.Event{{ID: s.ID.Sub(string(s.To)), Group: "m1", At: s.Now}}
	}
}

// cases 17 and 25: what goes with a move is written with it, once. A message is noted whether or not it
// moves anything, and its repeat does nothing.
func TestWhatGoesWithAMoveIsWrittenOnce(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	r.is(r.settle("W", effect.Succeeded, 1, delivered("evt_1")), "moved noted IN_PROGRESS A1 until 5; SUCCEEDED by W")
	r.is(r.beside(), "3000 1")
	r.is(r.settle("W", effect.Succeeded, 1, delivered("evt_1")), "repeat IN_PROGRESS A1 until 5; SUCCEEDED by W")
	r.is(r.settle("W", effect.Failed, 2, delivered("evt_2")), "noted IN_PROGRESS A1 until 5; SUCCEEDED by W")
	r.is(r.kept(), "evt_1 evt_2")

	r = r.of("K2") // the same delivery about another effect
	pending := r.begin("A1", 0)
	r.is(r.settle("W", effect.Succeeded, 3, delivered("evt_2")), "repeat "+pending)
	r.is(r.beside(), "3000 1")

	conflict := func(s *effect.TransitionParams) {
		s.Postings = append(credit("new", 5), credit(string(r.of("K1").id), 2999)...)
	}
	r.is(r.settle("W", effect.Succeeded, 3, delivered("evt_3"), conflict), "invalid: "+pending) // that ref has another entry: nothing is written
	r.is(r.beside()+r.kept(), "3000 1")
	r.is(r.settle("W", effect.Succeeded, 3, delivered("evt_3")), "moved noted IN_PROGRESS A1 until 5; SUCCEEDED by W")
	r.is(r.beside(), "6000 2")
}

// case 65: what no store could keep, or find again, is refused before anything is written.
func TestWhatCannotBeRecordedIsRefused(t *testing.T) {
	r := newRecords(t)
	long, none := strings.Repeat("é", 257), "invalid: free; nothing"
	for what, spoil := range map[string]func(*effect.BeginParams){
		"no guard":       func(b *effect.BeginParams) { b.GuardID = "" },
		"no owner":       func(b *effect.BeginParams) { b.Owner = "" },
		"no caller":      func(b *effect.BeginParams) { b.Scope.Caller = "" },
		"a long guard":   func(b *effect.BeginParams) { b.GuardID = retryproof.ID(long) },
		"a broken owner": func(b *effect.BeginParams) { b.Owner = "a\x00b" },
		"a business row": func(b *effect.BeginParams) { b.Row = 3000 },
	} {
		r.is(what+", "+r.begin("A1", 0, spoil), what+", "+none)
	}
	r.is(r.begin("", 0, void), none)
	for what, spoil := range map[string]func(*effect.TakeOverParams){
		"no guard":       func(a *effect.TakeOverParams) { a.GuardID = "" },
		"no owner":       func(a *effect.TakeOverParams) { a.Owner = "" },
		"a final state":  func(a *effect.TakeOverParams) { a.To = effect.Succeeded },
		"no caller":      func(a *effect.TakeOverParams) { a.Scope.Caller = "" },
		"no scope alone": func(a *effect.TakeOverParams) { a.GuardOnly, a.Scope.Caller = true, "" },
		"a broken owner": func(a *effect.TakeOverParams) { a.GuardFrom = "\xff" },
	} {
		r.is(what+", "+r.takeOver("B", "", 0, inserts, spoil), what+", "+none)
	}
	r.is(r.takeOver("B", "", 0, func(a *effect.TakeOverParams) { a.Scope.Caller = "" }), none)
	r.is(r.takeOver("R", "", 0, asks, func(a *effect.TakeOverParams) { a.Scope = retryproof.Scope{} }), "free; nothing") // who inserts nothing needs none

	pending := r.begin("A1", 0)
	evidence := func(spoil func(*effect.Evidence)) func(*effect.TransitionParams) {
		e := proof("bad", 1)
		spoil(e)
		return func(s *effect.TransitionParams) { s.Evidence, s.Note = e, proof("good", 1) }
	}
	for what, spoil := range map[string]func(*effect.TransitionParams){
		"no guard":              func(s *effect.TransitionParams) { s.ID = "" },
		"an owner without name": func(s *effect.TransitionParams) { s.By = "" },
		"a large result":        func(s *effect.TransitionParams) { s.Result = make([]byte, effect.MaxResultBytes+1) },
		"a business row":        func(s *effect.TransitionParams) { s.Row, s.From = 3000, nil },
		"half an entry":         func(s *effect.TransitionParams) { s.Postings = credit("ref", 5)[:1] },
		"an event for nobody":   func(s *effect.TransitionParams) { s.Events = []retryproof.Event{{ID: "e"}} },
		"a message of nobody":   func(s *effect.TransitionParams) { s.Inbox = &core.InboxKey{EventID: "e"} },
		"a note without a name": func(s *effect.TransitionParams) { s.Note = &effect.Evidence{Kind: effect.EvidenceAlert} },
		"evidence, no name":     evidence(func(e *effect.Evidence) { e.Name = "" }),
		"evidence, long name":   evidence(func(e *effect.Evidence) { e.Name = strings.Repeat("n", effect.MaxEvidenceName+1) }),
		"evidence, long by":     evidence(func(e *effect.Evidence) { e.By = strings.Repeat("n", effect.MaxEvidenceName+1) }),
		"evidence, long story":  evidence(func(e *effect.Evidence) { e.Seen = strings.Repeat("n", effect.MaxEvidenceSeen+1) }),
		"evidence, a rumour":    evidence(func(e *effect.Evidence) { e.Kind = "rumour" }),
		"evidence, broken":      evidence(func(e *effect.Evidence) { e.Seen = "\xff" }),
	} {
		r.is(what+", "+r.settle("A1", effect.Succeeded, 1, spoil), what+", invalid: "+pending)
	}
	r.is(r.settle("", effect.Succeeded, 1, anybody, func(s *effect.TransitionParams) {
		s.Result = make([]byte, effect.MaxResultBytes)
		s.Evidence = &effect.Evidence{Name: strings.Repeat("n", effect.MaxEvidenceName), By: strings.Repeat("n", effect.MaxEvidenceName),
			Kind: effect.EvidenceConflict, Seen: strings.Repeat("n", effect.MaxEvidenceSeen)}
	})[:6], "moved ")
	r.is(r.of("K2").kept(), "")
}

// due are the keys of effects that may have to be asked about.
func (r *records) due(now float64, limit int) string {
	r.Helper()
	list, err := r.Due(r.Context(), at(now), limit, func(g effect.Guard) bool { return g.Until.Before(at(now)) && g.Scope.Key != "odd" })
	if err != nil {
		r.Fatal(err)
	}
	out := ""
	for _, g := range list {
		out += string(g.Scope.Key) + " "
	}
	return out
}

func TestWhatHasBeenDueForLongestIsListedFirst(t *testing.T) {
	r := newRecords(t)
	for key, now := range map[retryproof.Key]float64{"c": 3, "a": 1, "d": 4, "odd": 2, "final": 0, "unknown": 0, "asked": 0, "later": 90} {
		r.of(key).begin("A1", now)
	}
	r.of("final").settle("A1", effect.Failed, 1)
	r.of("unknown").settle("A1", effect.Unknown, 1, func(s *effect.TransitionParams) { s.NextAt = at(7) })
	r.of("asked").takeOver("R", "A1", 9, asks) // until 14
	r.is(r.due(50, 99), "a unknown c d asked ")
	r.is(r.due(50, 2), "a unknown ")
	r.is(r.due(50, 0), "")
	r.is(r.due(7, 99), "a unknown ")
	for i := range 120 {
		r.of(retryproof.Key(fmt.Sprint("many", i))).begin("A1", -50)
	}
	r.is(strings.Count(r.due(50, 999), "many"), 120)
}

func TestPruneEndsClaimsThatExpiredOrWereAbandoned(t *testing.T) {
	r := newRecords(t)
	prune := func(now float64, limit int) (n int) {
		n, err := store.Pruner{DB: r.db, Tables: effect.Tables(), Batch: limit}.Prune(t.Context(), at(now))
		if err != nil {
			t.Error(err)
		}
		return n
	}
	for _, key := range []retryproof.Key{"final", "pointer", "running", "young", "void"} {
		r.of(key).begin("A1", map[retryproof.Key]float64{"young": 20}[key], func(b *effect.BeginParams) { b.Keep = 95 * time.Second })
	}
	r.of("final").settle("A1", effect.Succeeded, 1, r.of("final").answers("A1", "paid", 100))
	r.of("pointer").complete("A1", "", 101)
	r.of("never").begin("R", 0, void)
	count, err := r.CountInProgress(t.Context())
	r.is(fmt.Sprint(count, err), "3 <nil>")
	r.is(prune(100, 99), 0)
	r.is(prune(100.000001, 1), 1)
	r.is(prune(100.000001, 99), 3) // of final, never, running and void
	r.is(r.of("final").look(50), "free; SUCCEEDED by A1")
	r.is(r.of("pointer").look(50), "COMPLETE A1 until 5 expires 101; PENDING A1 until 5")
	r.is(r.of("young").look(50), "IN_PROGRESS A1 until 25; PENDING A1 until 25")
	r.is(r.of("final").begin("A2", 200), "IN_PROGRESS A2 until 205; SUCCEEDED by A1") // the guard remembers
	r.is(prune(300, 99), 3)
	released := r.of("released")
	released.release("A1", 0, 9)
	r.is(prune(300, 99), 1)
	if rows, err := r.db.List(t.Context(), store.List{Table: effect.Tables()[0], Limit: 99}); err != nil || len(rows) != 6 {
		t.Errorf("got %d rows, %v, want one for each scope that has a guard", len(rows), err)
	}
}
