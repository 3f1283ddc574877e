package inbox_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// box is an inbox as consumers ask it. Times are in seconds.
type box struct {
	*testing.T
	inbox.Records
	db *memory.Store
}

func newBox(t *testing.T) box {
	t.Parallel()
	db := memory.New()
	return box{t, inbox.In(db), db}
}

func at(seconds float64) time.Time { return start.Add(time.Duration(seconds * float64(time.Second))) }

func (b box) is(got, want any) {
	b.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		b.Errorf("got  %v\nwant %v", got, want)
	}
}

// first notes a message of the consumer "c" and reports whether it is the first; an error is its code.
func (b box) first(id string, now float64, change ...func(*inbox.Apply)) any {
	a := inbox.Apply{Key: core.InboxKey{Consumer: "c", Source: "s", EventID: id}, Now: at(now)}
	for _, f := range change {
		f(&a)
	}
	first, err := b.Apply(b.Context(), a)
	if err != nil {
		return retryproof.CodeOf(err)
	}
	return first
}

// does gives a message an effect: a posting of its own, a notification and an event.
func does(a *inbox.Apply) {
	id := a.Key.EventID
	a.Postings = []ledger.Posting{{Account: "merchant:m1", Currency: "USD", Amount: 5, Ref: id}, {Account: "transit", Currency: "USD", Amount: -5, Ref: id}}
	a.Notifications = []notify.Record{{Key: notify.Key{EventID: id, Channel: "push"}}}
	a.Events = []retryproof.Event{{ID: id, Group: "g", At: a.Now}}
}

// written is what messages have done: m1's balance, notifications and events.
func (b box) written() string {
	b.Helper()
	balance, err := ledger.Balance(b.Context(), b.db, "merchant:m1", "USD")
	notices, noticesErr := notify.In(b.db).Count(b.Context())
	events, eventsErr := outbox.In(b.db).Stats(b.Context())
	if err != nil || noticesErr != nil || eventsErr != nil {
		b.Fatal(err, noticesErr, eventsErr)
	}
	return fmt.Sprint(balance, notices[notify.Pending], events.Waiting)
}

// cases 9 and 35: the message and its effect are noted together, once, and what no index holds is refused.
func TestMessageHasItsEffectOnce(t *testing.T) {
	b := newBox(t)
	invalid, long := retryproof.CodeInvalid, strings.Repeat("x", retryproof.MaxIDBytes+1)
	for _, spoil := range []func(*inbox.Apply){
		func(a *inbox.Apply) { a.Postings[0].Amount++ },
		func(a *inbox.Apply) { a.Events[0].Group = "" },
		func(a *inbox.Apply) { a.Notifications[0].Channel = "" },
		func(a *inbox.Apply) { a.Key.Consumer = "" },
		func(a *inbox.Apply) { a.Key.EventID = "" },
		func(a *inbox.Apply) { a.Now = time.Time{} },
		func(a *inbox.Apply) { a.Key.Source = long }, func(a *inbox.Apply) { a.Postings[0].Account = long }, func(a *inbox.Apply) { a.Notifications[0].Channel = long },
		func(a *inbox.Apply) { a.Events[0].ID = long }, func(a *inbox.Apply) { a.Events[0].Group = long },
	} {
		b.is(b.first("e1", 1, does, spoil), invalid)
	}
	b.is(b.first("e1", 1, does), true)
	b.is(b.first("e1", 2, does), false)
	b.is(b.written(), "5 1 1")
	another := func(a *inbox.Apply) { a.Key.EventID = "e2" }
	b.is(b.first("e1", 3, does, another, func(a *inbox.Apply) { a.Postings[0].Amount, a.Postings[1].Amount = 6, -6 }), invalid) // another entry of its ref
	b.is(b.written(), "5 1 1")
	b.is(b.first("e1", 3, does, another), true) // the same: it is left, as the notification is
	b.is(b.written(), "5 1 2")
	for _, other := range []func(*inbox.Apply){
		func(a *inbox.Apply) { a.Key.Consumer = "C" }, func(a *inbox.Apply) { a.Key.Source = "" }, func(a *inbox.Apply) { a.Key.Consumer, a.Key.Source = "cs", "" },
	} {
		b.is(b.first("e1", 4, other), true)
	}
}

// case 37: what was met last before a time is forgotten, the oldest first.
func TestMessageThatStillComesIsNotForgotten(t *testing.T) {
	b := newBox(t)
	prune := func(before float64, limit int) any {
		n, err := store.Pruner{DB: b.db, Tables: inbox.Tables(), Keep: map[string]time.Duration{"inbox": time.Hour}, Batch: limit}.Prune(t.Context(), at(before).Add(time.Hour))
		if err != nil {
			return err
		}
		return n
	}
	for i, id := range []string{"e5", "e3", "e1", "e4", "e2"} {
		b.is(b.first(id, []float64{5, 3, 1, 4, 2}[i]), true)
	}
	b.is(b.first("e1", 9), false)
	b.is(b.first("e1", 7), false) // a clock that is behind
	b.is(prune(2, 9), 0)
	b.is(prune(5, 2), 2)
	b.is(b.first("e4", 4), false)
	b.is(prune(5, 9), 1)
	b.is(prune(9, 9), 1)
	b.is(fmt.Sprint(b.first("e1", 10), b.first("e5", 10), b.first("e2", 10)), "false true true")
}

func parkedAt(consumer, id string, now float64) inbox.Parked {
	return inbox.Parked{Consumer: consumer, Message: queue.Message{ID: id, Group: id + "g", Type: id + "t", Body: []byte(id + "\x00\xff")},
		SentAt: at(now - 5), Attempts: 20, Reason: "the body is not its JSON", DeadLetteredAt: at(now)}
}

func (b box) parks(p inbox.Parked) any {
	ok, err := b.Park(b.Context(), p)
	if err != nil {
		return retryproof.CodeOf(err)
	}
	return ok
}

// case 65: what is wrong with a message can be its very name.
func TestParkedMessageIsKeptAsItCame(t *testing.T) {
	b := newBox(t)
	for _, id := range []string{"\x00", "a\x00b", "\xff\xfe", "é", strings.Repeat("k", 20_000)} {
		want := parkedAt("c", id, 60)
		b.is(b.parks(want), true)
		other := parkedAt("c", id, 99)
		b.is(b.parks(other), false) // the first stays
		if got, err := b.Parked(t.Context(), want.Key()); err != nil || !reflect.DeepEqual(got, &want) {
			t.Errorf("%.9q: got %+v, %v, want what came", id, got, err)
		}
		for _, was := range []bool{true, false} {
			ok, err := b.Unpark(t.Context(), want.Key())
			b.is(fmt.Sprint(ok, err), fmt.Sprint(was, " <nil>"))
		}
		if got, err := b.Parked(t.Context(), want.Key()); got != nil || err != nil {
			t.Errorf("afterwards: got %v, %v", got, err)
		}
	}
	b.is(b.parks(parkedAt("", "e", 1)), retryproof.CodeInvalid)
	b.is(b.parks(parkedAt("c", "", 1)), retryproof.CodeInvalid)
}

func TestParkedMessagesAreListedInPages(t *testing.T) {
	b := newBox(t)
	for i, name := range []string{"c/e2", "c/e10", "d/e1", "c/e1", "b/e9"} {
		b.parks(parkedAt(name[:1], name[2:], []float64{63, 62, 64, 66, 65}[i]))
	}
	for consumer, want := range map[string]string{"": "c/e10 c/e2 d/e1 b/e9 c/e1 ", "c": "c/e10 c/e2 c/e1 ", "d": "d/e1 ", "x": ""} {
		for limit := 1; limit < 7; limit++ {
			got, l := "", inbox.ListDeadLetters{Consumer: consumer, Limit: limit}
			for {
				page, err := b.ListDeadLetters(t.Context(), l)
				if err != nil || len(page) == 0 || len(page) > limit {
					break
				}
				for _, p := range page {
					got += p.Consumer + "/" + p.ID + " "
				}
				l.After = page[len(page)-1]
			}
			b.is(got, want)
		}
		n, err := b.CountDeadLetters(t.Context(), consumer)
		b.is(fmt.Sprint(n, err), fmt.Sprint(strings.Count(want, "/"), " <nil>"))
	}
	_, err := b.ListDeadLetters(t.Context(), inbox.ListDeadLetters{})
	b.is(retryproof.CodeOf(err), retryproof.CodeInvalid)
}
