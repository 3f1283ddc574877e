package notify_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// records wraps notify.Records with helpers that take times in seconds.
type records struct {
	*testing.T
	notify.Records
}

func newRecords(t *testing.T) records {
	t.Parallel()
	return records{t, notify.In(memory.New())}
}

func at(seconds float64) time.Time {
	return start.Add(time.Duration(seconds * float64(time.Second)).Round(time.Microsecond))
}

func (r records) is(got, want any) {
	r.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.Errorf("got  %v\nwant %v", got, want)
	}
}

// adds inserts a push notification for each event.
func (r records) adds(now float64, events ...string) {
	r.Helper()
	for _, e := range events {
		i := notify.Record{
			Key:       notify.Key{EventID: e, Channel: "push"},
			ReplaceID: "pay_7",
			To:        "u1",
			Title:     "Paid",
			Body:      "USD 30.00",
			State:     notify.Rejected,
			Attempts:  7,
			SentAt:    at(1),
			NextAt:    at(2),
			Reason:    "ignored",
		} // Add must reset these
		if err := r.Add(r.Context(), at(now), i); err != nil {
			r.Fatal(err)
		}
	}
}

func (r records) stored(event string) string {
	r.Helper()
	i, err := r.Get(r.Context(), notify.Key{EventID: event, Channel: "push"})
	if err != nil || i == nil {
		return fmt.Sprint(err)
	}
	return show(*i)
}

func show(i notify.Record) string {
	out := fmt.Sprint(i.State, " ", i.Attempts)
	for _, t := range []struct {
		what string
		at   time.Time
	}{{"created", i.CreatedAt}, {"sent", i.SentAt}, {"next", i.NextAt}} {
		if !t.at.IsZero() {
			out += fmt.Sprintf(" %s %v", t.what, t.at.Sub(start).Seconds())
		}
	}
	return out + " " + i.Reason
}

func (r records) sent(event string, now float64) bool {
	ok, err := r.MarkSent(r.Context(), notify.Key{EventID: event, Channel: "push"}, at(now))
	return ok && err == nil
}

func (r records) fails(event string, tried int, next float64, rejected bool) bool {
	ok, err := r.Fail(r.Context(), notify.Failure{
		Key:      notify.Key{EventID: event, Channel: "push"},
		Attempts: tried,
		NextAt:   at(next),
		Rejected: rejected,
		Reason:   "cut",
	})
	return ok && err == nil
}

func (r records) claims(channel string, now, untried, until float64, limit int) string {
	r.Helper()
	got, err := r.Claim(r.Context(), notify.ClaimParams{
		Channel:   channel,
		Now:       at(now),
		OverdueAt: at(untried),
		Until:     at(until),
		Limit:     limit,
	})
	if err != nil {
		r.Fatal(err)
	}

	out := make([]string, len(got))
	for i := range got {
		out[i] = got[i].EventID
	}
	return strings.Join(out, " ")
}

func TestAdd_InsertsPendingOnce(t *testing.T) {
	r := newRecords(t)
	r.is(r.sent("e1", 1), false)
	r.is(r.fails("e1", 0, 1, false), false)
	r.adds(5, "e1")
	r.is(r.stored("e1"), "PENDING 0 created 5 ")
	i, err := r.Get(t.Context(), notify.Key{EventID: "e1", Channel: "push"})
	r.is(
		fmt.Sprint(i.Installation.Valid(), i.ReplaceID, i.To, i.Title, i.Body, err),
		"truepay_7u1PaidUSD 30.00<nil>",
	)

	r.is(r.sent("e1", 6), true)
	r.adds(9, "e1")
	r.is(r.stored("e1"), "SENT 1 created 5 sent 6 ")
	for _, bad := range []notify.Record{{Key: notify.Key{EventID: "e"}}, {Key: notify.Key{Channel: "push"}}} {
		r.is(retrytype.CodeOf(r.Add(t.Context(), at(1), bad)), retrytype.CodeInvalid)
	}

	if err := r.Add(t.Context(), at(1), notify.Record{Key: notify.Key{EventID: "e2", Channel: "push"}, CreatedAt: at(3)}); err != nil {
		t.Error(err)
	}
	r.is(r.stored("e2"), "PENDING 0 created 3 ")
}

func TestFail_RecordsEachAttemptOnce(t *testing.T) {
	r := newRecords(t)
	r.adds(5, "e1", "e2")
	r.is(r.fails("e1", 1, 60, false), false) // wrong attempt count
	r.is(r.fails("e1", 0, 60, false), true)
	r.is(r.fails("e1", 0, 30, true), false) // a concurrent duplicate
	r.is(r.stored("e1"), "PENDING 1 created 5 next 60 cut")
	r.is(r.claims("push", 60, 0, 90, 0), "")
	r.is(r.claims("push", 60, 0, 90, 9), "e1")
	r.is(r.sent("e1", 61), true)
	r.is(r.stored("e1"), "SENT 2 created 5 sent 61 cut")
	r.is(fmt.Sprint(r.sent("e1", 62), r.fails("e1", 2, 99, false)), "false false")
	r.fails("e2", 0, 60, false)
	r.is(r.fails("e2", 1, 90, true), true)
	r.is(r.stored("e2"), "REJECTED 2 created 5 cut")
	r.is(fmt.Sprint(r.sent("e2", 62), r.fails("e2", 2, 99, false)), "false false")
	r.is(r.claims("push", 999, 999, 9999, 9), "")
	count, err := r.Count(t.Context(), "push")
	r.is(fmt.Sprint(count, err), "map[REJECTED:1 SENT:1] <nil>")
	count, err = r.Count(t.Context(), "mail")
	r.is(fmt.Sprint(count, err), "map[] <nil>")
}

func TestClaim_ReturnsOldestDueFirst(t *testing.T) {
	r := newRecords(t)
	r.adds(5, "e2", "e1")
	r.adds(1, "e9")
	r.adds(7, "e0")
	r.adds(2, "e8")
	r.fails("e8", 0, 6, false) // NextAt takes precedence over CreatedAt
	mail := notify.Record{Key: notify.Key{EventID: "e1", Channel: "mail"}}
	if err := r.Add(t.Context(), at(0), mail); err != nil {
		t.Fatal(err)
	}

	r.is(r.claims("push", 100, 100, 200, 0), "")
	r.is(r.claims("push", 5.999999, 0.999999, 200, 9), "") // nothing is due yet
	r.is(r.claims("push", 100, 1, 200, 1), "e9")
	r.is(r.claims("push", 100, 100, 200, 2), "e1 e2")
	r.is(r.claims("push", 6, 5, 200, 9), "e8")
	r.is(r.stored("e8"), "PENDING 1 created 2 next 200 cut")
	r.is(r.claims("push", 100, 100, 200, 9), "e0")
	r.is(r.claims("push", 199.999999, 199, 300, 9), "")
	r.is(r.claims("push", 200, 0, 300, 9), "e0 e1 e2 e8 e9")
	r.is(r.claims("mail", 200, 0, 300, 9), "e1")
	for i := range 130 {
		r.adds(400, fmt.Sprint("many", i))
	}
	r.is(strings.Count(r.claims("push", 500, 500, 600, 999), "many"), 130)
}

func TestPrune_DeletesOnlyFinalNotifications(t *testing.T) {
	db := memory.New()
	r := records{t, notify.In(db)}
	t.Parallel()
	r.adds(0, "sent", "waits")
	if ok, err := r.MarkSent(t.Context(), notify.Key{EventID: "sent", Channel: "push"}, at(10)); !ok || err != nil {
		t.Fatal(ok, err)
	}

	for _, c := range []struct {
		seconds float64
		want    int
	}{{90*24*3600 + 10, 0}, {90*24*3600 + 11, 1}, {1e9, 0}} {
		n, err := store.Prune(t.Context(), db, at(c.seconds), notify.Tables(), nil)
		if n != c.want || err != nil {
			t.Errorf("after %v s: got %d, %v, want %d", c.seconds, n, err, c.want)
		}
	}
	r.is(r.stored("sent"), "<nil>")
}
