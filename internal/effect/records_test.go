package effect_test

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store/memory"
)

// records are those of one effect. Each call gives in a line what it was told and what is there
// then: the claim, and the guard.
type records struct {
	*testing.T
	effect.Records
	store effect.Store // the same, or halves of it
	db    *memory.Store
	scope retryproof.Scope
	id    retryproof.ID
}

func newRecords(t *testing.T) *records {
	t.Parallel()
	db := memory.New()
	return records{T: t, Records: effect.In(db), store: effect.In(db), db: db}.of("K1")
}

// of are the records of another effect beside this one.
func (r records) of(key retryproof.Key) *records {
	r.scope = retryproof.Scope{Endpoint: "payments", Caller: "u1", Key: key}
	r.id = retryproof.DeriveScoped("pay", r.scope)
	return &r
}

// at is a time in seconds; moment is how it is shown.
func at(seconds float64) time.Time {
	return now.Add(time.Duration(seconds * float64(time.Second)).Round(time.Microsecond))
}

func moment(what string, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return fmt.Sprintf(" %s %v", what, t.Sub(now).Seconds())
}

func showClaim(c *effect.KeyRecord) string {
	if c == nil {
		return "free"
	}
	out := fmt.Sprintf("%s %s", c.State, c.Owner)
	if c.Response != nil {
		out += fmt.Sprintf(" %q", c.Response.Body)
	}
	return out + moment("until", c.Until) + moment("expires", c.ExpiresAt)
}

func showGuard(g *effect.Guard) string {
	if g == nil {
		return "nothing"
	}
	out := string(g.State)
	for _, s := range []struct{ what, value string }{{" ", g.Owner}, {" by ", g.ChangedBy}, {" said ", string(g.Result)}} {
		if s.value != "" {
			out += s.what + s.value
		}
	}
	if g.Tries > 0 {
		out += fmt.Sprint(" tries ", g.Tries)
	}
	return out + moment("until", g.Until) + moment("next", g.NextAt)
}

func (r *records) is(got, want any) {
	r.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.Errorf("got  %v\nwant %v", got, want)
	}
}

func (r *records) look(now float64) string {
	r.Helper()
	seen, err := r.Get(r.Context(), effect.GetParams{Scope: r.scope, GuardID: r.id, Now: at(now)})
	if err != nil {
		r.Fatal(err)
	}
	if c := seen.Key; c != nil && (c.Scope != r.scope || c.GuardID == "") {
		r.Errorf("got %+v, want the claim of the scope, with its guard's name", c)
	}
	return showClaim(seen.Key) + "; " + showGuard(seen.Guard)
}

// told adds what is there to what a call has said. An error must say that nothing was written.
func (r *records) told(now float64, said string, err error) string {
	r.Helper()
	if err != nil {
		said = string(retryproof.CodeOf(err)) + ": "
		if retryproof.OutcomeOf(err) != retryproof.NotDone {
			r.Errorf("got %v, want it not done", err)
		}
	}
	return said + r.look(now)
}

func (r *records) saw(now float64, seen effect.Seen, err error) string {
	r.Helper()
	there := r.told(now, "", err)
	if got := showClaim(seen.Key) + "; " + showGuard(seen.Guard); err == nil && got != there && (seen.Guard != nil || !strings.HasPrefix(there, showClaim(seen.Key))) {
		r.Errorf("told %s, and there is %s", got, there)
	}
	return there
}

func (r *records) sawGuard(there string, g *effect.Guard, err error) string {
	r.Helper()
	if err == nil && !strings.HasSuffix(there, "; "+showGuard(g)) {
		r.Errorf("told %s, and there is %s", showGuard(g), there)
	}
	return there
}

// times are when the guard was made and changed last.
func (r *records) times() string {
	g, err := r.LookGuard(r.Context(), effect.GetParams{GuardID: r.id})
	if err != nil || g == nil {
		r.Fatal(g, err)
	}
	return moment("created", g.CreatedAt) + moment("updated", g.UpdatedAt)
}

func (r *records) begin(owner string, now float64, change ...func(*effect.BeginParams)) string {
	r.Helper()
	b := effect.BeginParams{Scope: r.scope, GuardID: r.id, Fingerprint: h1, Owner: owner, Now: at(now), Until: at(now + 5)}
	for _, f := range change {
		f(&b)
	}
	seen, err := r.store.Begin(r.Context(), b)
	return r.saw(now, seen, err)
}

// void asks that it never runs; the claim says so for 100 s.
func void(b *effect.BeginParams) {
	b.Void, b.Until, b.Row = true, b.Now.Add(100*time.Second), "not used"
}

func (r *records) takeOver(owner, from string, now float64, change ...func(*effect.TakeOverParams)) string {
	r.Helper()
	a := effect.TakeOverParams{Scope: r.scope, GuardID: r.id, Fingerprint: h1, ClaimFrom: from, GuardFrom: from, Owner: owner,
		Now: at(now), Until: at(now + 5), Margin: time.Second, To: effect.Pending}
	for _, f := range change {
		f(&a)
	}
	seen, err := r.store.TakeOver(r.Context(), a)
	if a.GuardOnly {
		return r.sawGuard(r.told(now, "", err), seen.Guard, err)
	}
	return r.saw(now, seen, err)
}

// asks is a takeover by somebody who asks what became of it; inserts one of what may be absent.
func asks(a *effect.TakeOverParams)    { a.GuardOnly, a.To = true, effect.Unknown }
func inserts(a *effect.TakeOverParams) { a.Insert = true }

func (r *records) settle(by string, to effect.State, now float64, change ...func(*effect.TransitionParams)) string {
	r.Helper()
	s := effect.TransitionParams{ID: r.id, From: []effect.State{effect.Pending, effect.Unknown}, To: to, By: by, Fenced: true, Now: at(now), NextAt: at(now)}
	for _, f := range change {
		f(&s)
	}
	out, err := r.store.Transition(r.Context(), s)
	said := ""
	for _, flag := range []struct {
		is   bool
		name string
	}{{out.Moved, "moved "}, {out.Repeat, "repeat "}, {out.Completed, "completed "}, {out.Noted, "noted "}} {
		if flag.is {
			said += flag.name
		}
	}
	return r.sawGuard(r.told(now, said, err), out.Guard, err)
}

// anybody settles on evidence, whoever owns the guard.
func anybody(s *effect.TransitionParams) { s.Fenced = false }

// answers completes the claim of an owner too; without a body with a pointer.
func (r *records) answers(owner, body string, expires float64) func(*effect.TransitionParams) {
	return func(s *effect.TransitionParams) { s.Complete = r.completion(owner, body, expires) }
}

func (r *records) completion(owner, body string, expires float64) *effect.Completion {
	c := &effect.Completion{Scope: r.scope, Owner: owner, ExpiresAt: at(expires)}
	if body != "" {
		c.Response = &effect.Response{Body: []byte(body)}
	}
	return c
}

func (r *records) complete(owner, body string, expires float64) bool {
	r.Helper()
	ok, err := r.store.Complete(r.Context(), *r.completion(owner, body, expires))
	if err != nil {
		r.Error(err)
	}
	return ok
}

// release gives the key back; until is the end of the mark that fences the owner, 0 for none.
func (r *records) release(owner string, now, until float64) string {
	r.Helper()
	l := effect.ReleaseParams{Scope: r.scope, GuardID: r.id, Owner: owner, Now: at(now)}
	if until > 0 {
		l.Until = at(until)
	}
	gone, err := r.store.Release(r.Context(), l)
	return r.told(now, map[bool]string{true: "gone: "}[gone], err)
}

func TestBeginOwnsBothRecordsOrSaysWhoDoes(t *testing.T) {
	r := newRecords(t)
	r.is(r.look(0), "free; nothing")
	first := "IN_PROGRESS A1 until 5; PENDING A1 until 5"
	r.is(r.begin("A1", 0), first)
	r.is(r.begin("A1", 3), first)    // a COMMIT without an answer is asked again
	r.is(r.begin("A2", 9999), first) // the end of a lease is for TakeOver to judge
	r.is(r.of("K2").begin("A2", 1), "IN_PROGRESS A2 until 6; PENDING A2 until 6")
}

func TestRecordsHoldWhatTheyWereGiven(t *testing.T) {
	r := newRecords(t)
	b := effect.BeginParams{Scope: r.scope, GuardID: r.id, Fingerprint: h1, Owner: "A1", Now: at(1).Add(999).In(time.FixedZone("", 5400)), Until: at(6).Add(1)}
	want := effect.Seen{
		Key: &effect.KeyRecord{Scope: r.scope, GuardID: r.id, Fingerprint: h1, State: effect.InProgress, Owner: "A1", Until: at(6)},
		Guard: &effect.Guard{ID: r.id, Installation: r.db.ID(), Scope: r.scope, Fingerprint: h1, State: effect.Pending, Owner: "A1", RanBy: "A1",
			Until: at(6), CreatedAt: at(1), UpdatedAt: at(1)},
	}
	if got, err := r.Begin(t.Context(), b); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
	result := []byte("ch_1")
	r.settle("A1", effect.Unknown, 2, func(s *effect.TransitionParams) { s.Result = result })
	result[0] = 'X' // the caller's again
	g := want.Guard
	g.State, g.Owner, g.ChangedBy, g.Until, g.NextAt, g.UpdatedAt, g.Result = effect.Unknown, "", "A1", time.Time{}, at(2), at(2), []byte("ch_1")
	if got, err := r.LookGuard(t.Context(), effect.GetParams{GuardID: r.id}); err != nil || !reflect.DeepEqual(got, g) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, g)
	}
	r.settle("W", effect.Failed, 3, anybody)
	r.is(r.look(3), "IN_PROGRESS A1 until 6; FAILED by W said ch_1")
	r.is(r.begin("B", 9, func(b *effect.BeginParams) { b.GuardID = "pay_nobody" }), "IN_PROGRESS A1 until 6; FAILED by W said ch_1")
}

// cases 19 and 69
func TestAnswerIsThereAtItsExpiryAndNotAMicrosecondLater(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	final := `COMPLETE A1 "paid" until 5 expires 100; SUCCEEDED by A1`
	r.is(r.settle("A1", effect.Succeeded, 1, r.answers("A1", "paid", 100)), "moved completed "+final)
	r.is(r.settle("A1", effect.Succeeded, 1, r.answers("A1", "paid", 100)), final)
	r.is(r.begin("A2", 100), final)
	r.is(r.look(100+0.0000004), final)
	r.is(r.look(100.000001), "free; SUCCEEDED by A1")
	r.is(r.begin("A3", 100.000001), "IN_PROGRESS A3 until 105.000001; SUCCEEDED by A1")
	r.is(r.complete("A3", "from the row", 200), true)
	r.is(r.look(101), `COMPLETE A3 "from the row" until 105.000001 expires 200; SUCCEEDED by A1`)
}

// Who finds the final answer to its own request is spared the guard.
func TestGuardIsReadWhereTheClaimDoesNotAnswer(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	done := r.completion("A1", "paid", 100)
	done.Response.State = effect.Succeeded
	r.settle("A1", effect.Succeeded, 1, func(s *effect.TransitionParams) { s.Complete = done })
	for print, spared := range map[retryproof.Fingerprint]bool{h1: true, h2: false} {
		seen, err := r.Begin(t.Context(), effect.BeginParams{Scope: r.scope, GuardID: r.id, Fingerprint: print, Owner: "A2", Now: at(2), Until: at(7)})
		if err != nil || seen.Key.Response == nil || (seen.Guard == nil) != spared {
			t.Errorf("got %+v, %v, want the guard left out: %v", seen, err, spared)
		}
	}
}

// case 19
func TestTakeoverBeginsAMicrosecondAfterLeaseAndMargin(t *testing.T) {
	r := newRecords(t)
	first := r.begin("A1", 0)
	for _, early := range []float64{0, 5, 5.000001, 6} {
		r.is(r.takeOver("B", "A1", early), first)
	}
	taken := "IN_PROGRESS B until 11.000001; PENDING B tries 1 until 11.000001"
	r.is(r.takeOver("B", "A1", 6.000001), taken)
	r.is(r.takeOver("B", "A1", 7), taken) // a COMMIT without an answer is asked again
	r.is(r.takeOver("C", "B", 12.000002, func(a *effect.TakeOverParams) { a.Run = true }), "IN_PROGRESS C until 17.000002; PENDING C tries 2 until 17.000002")
	r.is(r.times(), " created 0 updated 12.000002")
}

func TestTakeoverNeedsWhatWasSeenOfBothRecords(t *testing.T) {
	r := newRecords(t)
	first := r.begin("A1", 0)
	r.is(r.takeOver("B", "A2", 8), first)
	r.is(r.takeOver("B", "A1", 8, func(a *effect.TakeOverParams) { a.GuardFrom = "A2" }), first)
	r.is(r.takeOver("B", "A1", 8, func(a *effect.TakeOverParams) { a.ClaimFrom = "A2" }), first)
	r.is(r.takeOver("R", "A1", 7, asks), "IN_PROGRESS A1 until 5; UNKNOWN R tries 1 until 12")
	r.is(r.takeOver("B", "A1", 8, func(a *effect.TakeOverParams) { a.GuardFrom = "R" }), "IN_PROGRESS A1 until 5; UNKNOWN R tries 1 until 12")

	final := r.of("final")
	final.begin("A1", 0)
	final.complete("A1", "paid", 99)
	r.is(final.takeOver("B", "A1", 8), `COMPLETE A1 "paid" until 5 expires 99; PENDING A1 until 5`)
	held := r.of("held")
	held.begin("A1", 0)
	held.complete("A1", "", 7)
	held.begin("C", 8)
	r.is(held.takeOver("B", "C", 9, func(a *effect.TakeOverParams) { a.GuardFrom = "A1" }), "IN_PROGRESS C until 13; PENDING A1 until 5")
}

func TestSweepMakesWhatIsLeftUnknownAndRenewsItsOwnLease(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	swept := "IN_PROGRESS A1 until 5; UNKNOWN R tries 1 until 12"
	r.is(r.takeOver("R", "A1", 7, asks), swept)
	r.is(r.takeOver("R", "R", 13, asks), swept)
	r.is(r.release("R", 13, 0), swept)
	r.is(r.takeOver("R", "R", 13.000001, asks), "IN_PROGRESS A1 until 5; UNKNOWN R tries 2 until 18.000001")
	r.is(r.takeOver("B", "A1", 20, func(a *effect.TakeOverParams) { a.GuardFrom = "R" }), "IN_PROGRESS B until 25; UNKNOWN B tries 3 until 25")
	r.is(r.settle("B", effect.Unknown, 21), "moved IN_PROGRESS B until 25; UNKNOWN by B tries 3 next 21")
	asked := "IN_PROGRESS B until 25; UNKNOWN R by B tries 4 until 26 next 21"
	r.is(r.takeOver("R", "", 21, asks), asked) // nobody's: at once
	r.is(r.takeOver("R2", "", 21, asks), asked)
	r.is(r.settle("R", effect.Succeeded, 22), "moved IN_PROGRESS B until 25; SUCCEEDED by R tries 4")
	for _, from := range []string{"", "R", "B"} {
		r.is(r.takeOver("R", from, 99, asks), "IN_PROGRESS B until 25; SUCCEEDED by R tries 4")
	}
}

func TestTakeoverInsertsWhatIsAbsentWhenItMay(t *testing.T) {
	r := newRecords(t)
	r.is(r.takeOver("B", "", 7), "free; nothing")
	r.is(r.takeOver("B", "", 7, inserts), "IN_PROGRESS B until 12; PENDING B until 12")
	r.is(r.takeOver("B", "", 8, inserts), "IN_PROGRESS B until 12; PENDING B until 12")
	r.is(r.times(), " created 7 updated 7")

	alone := r.of("a claim alone") // as Split leaves one
	_, err := alone.ClaimKey(t.Context(), effect.BeginParams{Scope: alone.scope, GuardID: alone.id, Fingerprint: h1, Owner: "A1", Now: at(0), Until: at(5)})
	r.is(alone.told(0, "", err), "IN_PROGRESS A1 until 5; nothing")
	r.is(alone.takeOver("B", "A1", 6, inserts), "IN_PROGRESS A1 until 5; nothing")
	r.is(alone.takeOver("B", "A1", 6.5, inserts), "IN_PROGRESS B until 11.5; PENDING B until 11.5")
}

func TestPointerIsTakenOverAtOnceAndAnExpiredClaimIsNobodys(t *testing.T) {
	for now, claim := range map[float64]string{6: "A1", 101: ""} {
		t.Run(claim, func(t *testing.T) {
			r := newRecords(t)
			r.begin("A1", 0)
			r.is(r.settle("A1", effect.Unknown, 5, r.answers("A1", "", 100)), "moved completed COMPLETE A1 until 5 expires 100; UNKNOWN by A1 next 5")
			r.is(r.takeOver("B", "", now, func(a *effect.TakeOverParams) { a.ClaimFrom = claim }),
				fmt.Sprintf("IN_PROGRESS B until %v; UNKNOWN B by A1 tries 1 until %v next 5", now+5, now+5))
		})
	}
}

func TestMoveNeedsItsStateAndItsOwner(t *testing.T) {
	r := newRecords(t)
	r.is(r.settle("W", effect.Succeeded, 1, anybody), "free; nothing")
	first := r.begin("A1", 0)
	from := func(states ...effect.State) func(*effect.TransitionParams) {
		return func(s *effect.TransitionParams) { s.From, s.Fenced = states, false }
	}
	r.is(r.settle("W", effect.Succeeded, 1, from()), first)
	r.is(r.settle("W", effect.Succeeded, 1, from(effect.Unknown)), first)
	r.is(r.settle("W", effect.Void, 1, from(effect.Pending)), first)
	r.is(r.settle("A2", effect.Succeeded, 1), first)
	r.is(r.settle("W", effect.Succeeded, 1, anybody), "moved IN_PROGRESS A1 until 5; SUCCEEDED by W") // evidence needs no owner
	r.is(r.settle("A1", effect.Failed, 2), "IN_PROGRESS A1 until 5; SUCCEEDED by W")
	r.is(r.settle("W", effect.Unknown, 2, anybody), "IN_PROGRESS A1 until 5; SUCCEEDED by W")
}

// case 18: A pauses, B takes over, A wakes.
func TestOwnerThatWasTakenOverWritesNothing(t *testing.T) {
	r := newRecords(t)
	r.begin("A", 0)
	taken := r.takeOver("B", "A", 7, func(a *effect.TakeOverParams) { a.Run = true })
	r.is(r.settle("A", effect.Succeeded, 8, r.answers("A", "the late owner's", 99)), taken)
	r.is(r.settle("A", effect.Unknown, 8, r.answers("A", "", 99)), taken)
	r.is(r.complete("A", "the late owner's", 99), false)
	r.is(r.complete("A", "", 99), false)
	r.is(r.release("A", 8, 99), taken)
	r.is(r.settle("B", effect.Unknown, 8), "moved IN_PROGRESS B until 12; UNKNOWN by B tries 1 next 8")
	r.is(r.settle("A", effect.Succeeded, 9), "IN_PROGRESS B until 12; UNKNOWN by B tries 1 next 8")
	r.is(r.settle("B", effect.Succeeded, 9), "moved IN_PROGRESS B until 12; SUCCEEDED by B tries 1") // it ran it last
}

func TestFinalAnswerStaysAndAPointerIsRewrittenByItsOwner(t *testing.T) {
	r := newRecords(t)
	r.is(r.complete("A1", "paid", 99), false)
	r.begin("A1", 0)
	r.is(r.complete("A2", "paid", 99), false)
	r.is(r.complete("A1", "", 99), true)
	r.is(r.complete("A1", "", 99), true)
	r.is(r.complete("A2", "paid", 99), false)
	r.is(r.complete("A1", "paid", 99), true)
	final := `COMPLETE A1 "paid" until 5 expires 99; PENDING A1 until 5`
	r.is(r.look(6), final)
	r.is(r.complete("A1", "paid", 99), true) // the repeat of a lost answer
	r.is(r.complete("A1", "another", 99), false)
	r.is(r.complete("A1", "", 99), false)
	r.is(r.look(6), final)
	r.is(r.settle("A1", effect.Succeeded, 6, r.answers("A1", "another", 999)), `moved COMPLETE A1 "paid" until 5 expires 99; SUCCEEDED by A1`)
}

// cases 2 and 3
func TestResponsesComeBackByteForByte(t *testing.T) {
	r := newRecords(t)
	for i, want := range []*effect.Response{
		{}, {Status: 204}, {Status: 200, Body: []byte("null")}, {Status: 200, Body: []byte(`""`)}, {Status: 200, BodyDropped: true},
		{State: effect.Failed, Status: 402, Body: []byte{0x1f, 0x8b, 0, 0xff, 0xc3, 0x28}, Header: map[string][]string{
			"Link": {`</a>; rel="next"`, `</b>; rel="last"`}, "X-Empty": {""}, "X-Unicode": {"naïve, 日本, \\\"quoted\\\""},
			"X-Latin-1": {"plain", "caf\xe9.pdf", "a\x00b"}, "X-\xe9": {"a name that is no text"}, "X-\xe8": {"and another"}}},
		{Header: map[string][]string{"X-\xe9": {"alone"}}},
	} {
		one := r.of(retryproof.Key(fmt.Sprint("K", i)))
		one.begin("A1", 0)
		done := one.completion("A1", "", 99)
		done.Response = want
		for range 9 { // the same answer has the same bytes, whatever order a map has
			if ok, err := one.Complete(t.Context(), *done); !ok || err != nil {
				t.Errorf("%+v: got %v, %v, want it kept", want, ok, err)
			}
		}
		seen, err := one.Get(t.Context(), effect.GetParams{Scope: one.scope, Now: at(1)})
		if err != nil || !reflect.DeepEqual(seen.Key.Response, want) {
			t.Errorf("got %+v, %v\nwant %+v", seen.Key.Response, err, want)
		}
	}
}

func TestReleaseUndoesABeginOfItsOwnerOnly(t *testing.T) {
	r := newRecords(t)
	first := r.begin("A1", 0)
	r.is(r.release("A2", 1, 0), first)
	r.is(r.release("A1", 1, 0), "gone: free; nothing")
	r.is(r.release("A1", 1, 0), "gone: free; nothing")
	r.is(r.begin("A2", 2), "IN_PROGRESS A2 until 7; PENDING A2 until 7")
	r.is(r.settle("A2", effect.Unknown, 3), "moved IN_PROGRESS A2 until 7; UNKNOWN by A2 next 3")
	r.is(r.release("A2", 4, 99), "free; UNKNOWN by A2 next 3") // what moved stays, and the key is free
	r.is(r.complete("", "nobody's", 99), false)

	other := r.of("claimed anew") // its claim expires, C claims the key and finds A1's guard
	other.begin("A1", 0)
	other.complete("A1", "", 2)
	other.begin("C", 3)
	r.is(other.release("C", 3, 0), "free; PENDING A1 until 5")
	other.begin("C", 3)
	r.is(other.release("A1", 4, 99), "gone: IN_PROGRESS C until 8; nothing")
}

// case 57: a write that was on its way when its owner was released lands and writes nothing, before
// others had the key and after them.
func TestReleaseFencesWhatWasSentBefore(t *testing.T) {
	r := newRecords(t)
	released := "RELEASED A1 expires 100; nothing"
	r.is(r.release("A1", 1, 100), "gone: "+released)
	r.is(r.begin("A1", 2), released)
	r.is(r.takeOver("B", "C", 2, inserts), released)
	r.is(r.release("A2", 2, 100), "gone: RELEASED A2 expires 100; nothing")
	from := "A2"
	for _, next := range []string{"B", "C"} {
		r.is(r.takeOver(next, from, 3, inserts), fmt.Sprintf("IN_PROGRESS %s until 8; PENDING %s until 8", next, next)) // case 6
		r.is(r.release(next, 4, 100), "gone: RELEASED "+next+" expires 100; nothing")
		r.is(r.begin("A1", 5), "RELEASED "+next+" expires 100; nothing")
		r.is(r.takeOver(next, from, 5, inserts), "RELEASED "+next+" expires 100; nothing")
		from = next
	}
	r.is(r.begin("D", 100), "RELEASED C expires 100; nothing")
	r.is(r.begin("D", 101), "IN_PROGRESS D until 106; PENDING D until 106")
}

func TestEndedContextWritesNothing(t *testing.T) {
	r := newRecords(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, beginErr := r.Begin(ctx, effect.BeginParams{Scope: r.scope, GuardID: r.id, Owner: "A1", Now: at(0), Until: at(5)})
	_, lookErr := r.Get(ctx, effect.GetParams{Scope: r.scope, GuardID: r.id})
	r.is(r.told(0, "", cmp.Or(beginErr, lookErr)), string(retryproof.CodeUnavailable)+": free; nothing")
}
