package admin_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

func (s *shop) publishTo(topic *retryproof.Topic[store.DB], ids ...string) {
	s.Helper()
	for _, id := range ids {
		publish := func(ctx context.Context, tx store.DB) error { return topic.Publish(ctx, tx, retryproof.Event{ID: id}) }
		equal(s, "Publish", s.client.Transact(retryproof.OnBehalfOf(s.Context(), "ann"), publish), nil)
	}
}

// topicCounts formats each topic's unsent events, and its dead letters in the outbox and the inbox.
func topicCounts(s admin.Status) string {
	var all []string
	for _, t := range s.Topics {
		all = append(all, fmt.Sprintf("%s:%d,%d,%d", t.Name, t.OutboxEvents, t.OutboxDeadLetters, t.InboxDeadLetters))
	}
	return strings.Join(all, " ")
}

func TestTopics_DeadLettersAreListedAndRedrivenByTopic(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	audit, ledger := &apptest.Sender{Err: apptest.ErrPermanent}, &apptest.Sender{Err: apptest.ErrPermanent}
	s.publishTo(must(s.client.Topic("audit", audit)), "1", "2", "3")
	toLedger := must(s.client.Topic("ledger", ledger))
	s.publishTo(toLedger, "1")
	payments := must(s.client.Topic("payments", must(queuememory.New(s.clock, queuememory.Config{}))))
	equal(t, "Subscribe", payments.Subscribe("credit", func(context.Context, store.DB, retryproof.Message) error { return s.handleErr }), nil)
	s.publishTo(payments, "1")
	for _, task := range []string{"relay:audit", "relay:ledger", "relay:payments", "consume:credit"} {
		s.step(task)
	}
	s.deadLetters(retryproof.Event{ID: "1"})
	s.publishTo(toLedger, "2")

	tool := s.tool()
	for _, a := range []*admin.Admin{s.Admin, tool} {
		status := must(a.Status(t.Context()))
		equal(t, "topics", topicCounts(status), ":0,0,1 audit:0,3,0 ledger:1,1,0 payments:0,0,1")
		equal(t, "totals", [3]int64{status.OutboxEvents, status.OutboxDeadLetters, status.InboxDeadLetters}, [3]int64{1, 4, 2})

		var from []string
		for _, letter := range all(s, a.DeadLetters, admin.Filter{}) {
			from = append(from, letter.Topic+"/"+letter.Subscription)
		}
		equal(t, "dead letters", strings.Join(from, " "), "audit/ audit/ audit/ ledger/ /billing payments/credit")
	}
	for page, want := range map[string]string{"/queues": `data-topic="ledger"`, "/dead-letters": "topic payments", "/queues.json": "topic/ledger"} {
		equal(t, page+" has "+want, strings.Contains(send(s.console(), "GET "+page, "").Body.String(), want), true)
	}

	// An operator copies a queue's name from the status.
	for name, want := range map[string]int{"topic/audit": 3, "topic/payments": 0, "subscription/credit": 1, "topic/": 0, "subscription/": 0} {
		equal(t, "dead letters of "+name, len(all(s, tool.DeadLetters, admin.Filter{Name: name})), want)
	}
	topics := send(s.console(), "GET /queues", "").Body.String()
	for _, link := range []string{`href="dead-letters?name=topic%2Faudit"`, `href="dead-letters?name=credit">1<`} {
		equal(t, "the page has "+link, strings.Contains(topics, link), true)
	}

	letters := all(s, tool.DeadLetters, admin.Filter{Name: "topic:ledger"})
	equal(t, "dead letters of one topic", len(letters), 1)
	audit.Err, ledger.Err = nil, nil
	redrive := s.submit(tool, command(admin.Redrive, letters[0].ID), admin.Queued)
	s.step("admin")
	s.wantStatus(redrive, admin.Done)
	s.submit(tool, command(admin.Discard, "topic:audit/2"), admin.Done)
	for _, task := range []string{"relay", "relay:audit", "relay:ledger"} {
		s.step(task)
	}
	equal(t, "sent to each topic", [2]int{len(audit.Sent), len(ledger.Sent)}, [2]int{0, 2})
	equal(t, "topics afterwards", topicCounts(must(tool.Status(t.Context()))), ":0,0,1 audit:0,2,0 ledger:0,0,0 payments:0,0,1")
}

func TestTopics_RemovedTopicIsReportedUntilItsEventsAreCanceled(t *testing.T) {
	t.Parallel()
	old, audit := newShop(t), new(apptest.Sender)
	old.publishTo(must(old.client.Topic("audit", audit)), "1", "2")
	old.step("manifest")

	s := openShop(t, old.db.Store)
	must(s.client.Topic("audit-log", audit))
	s.clock.Advance(10 * time.Minute)
	s.step("manifest")
	s.clock.Advance(time.Minute) // a process that defines the topic would have renewed its mark by now
	for _, task := range []string{"manifest", "prune", "relay", "relay:audit-log"} {
		s.step(task)
	}
	equal(t, "sent", len(audit.Sent), 0)
	equal(t, "not running", fmt.Sprint(must(s.Status(t.Context())).NotRunning), "[topic/audit]")
	equal(t, "conflict", all(s, s.Conflicts, admin.Filter{})[0].ID, "topic audit")

	tool := s.tool()
	waiting := func(ctx context.Context, f admin.Filter) (admin.Page[admin.Request], error) {
		return tool.Work(ctx, "waiting", f)
	}
	var ids []string
	for _, event := range all(s, waiting, admin.Filter{Name: "topic/audit"}) {
		ids = append(ids, string(event.ID))
	}
	s.submit(tool, command(admin.Pause, "topic/audit"), admin.Done)
	s.submit(tool, command(admin.Cancel, ids...), admin.Done, admin.Done)

	status := must(s.Status(t.Context()))
	equal(t, "topics", topicCounts(status), ":0,0,0 audit:0,2,0 audit-log:0,0,0")
	equal(t, "still reported", slices.Contains(status.NotRunning, "topic/audit"), false)
}

func TestTopics_EventsAreFoundWithoutAManifest(t *testing.T) {
	t.Parallel()
	web := newShop(t)
	audit := must(web.client.Topic("audit", new(apptest.Sender)))
	equal(t, "Publish", audit.Publish(t.Context(), web.db, retryproof.Event{}), nil)

	status := must(web.tool().Status(t.Context()))
	equal(t, "topics", topicCounts(status), ":0,0,0 audit:1,0,0")
	equal(t, "not running", fmt.Sprint(status.NotRunning), "[topic/audit]")
}

func TestTopics_ErasureAndCopiesCoverTheirEvents(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.publishTo(must(s.client.Topic("audit", new(apptest.Sender))), "event-7")

	erasure := s.submit(s.Admin, command(admin.Erase, "ann"), admin.Done)
	equal(t, "listed in "+erasure.Detail, strings.Contains(erasure.Detail, "event-7"), true)
	equal(t, "rows that a copy deletes", must(admin.InspectCopy(t.Context(), s.db)).Rows["outbox_events"], 1)
}
