package admin_test

import (
	"context"
	"encoding/json"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// start starts an operation that is due after delay, and returns its ID.
func (s *shop) start(key string, delay time.Duration) string {
	s.Helper()
	equal(s, "Start", s.client.Transact(s.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := s.pay.Start(ctx, tx, scope("ann", key), "card of ann", retryproof.At(s.clock.Now().Add(delay)))
		return err
	}), nil)
	return string(s.pay.ID(scope("ann", key)))
}

func (s *shop) work(a *admin.Admin, stage string, f admin.Filter) []admin.Request {
	return all(s, func(ctx context.Context, f admin.Filter) (admin.Page[admin.Request], error) {
		return a.Work(ctx, stage, f)
	}, f)
}

func (s *shop) request(id string) admin.Request {
	return must(s.Request(s.Context(), retrytype.ID(id)))
}

func TestWork_ListsEachStage(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.callErr = retryproof.NoEffect(errTimeout)
	failing := s.start("failing", 0)
	s.step("recover:pay")
	s.clock.Advance(time.Minute) // it is due again, and still counts as retrying
	s.start("now", 0)
	for i := range 5 {
		s.start(strconv.Itoa(i), day)
	}
	s.neighbour("other").start("theirs", day)

	for stage, want := range map[string]int{"scheduled": 5, "waiting": 1, "running": 0, "retrying": 1} {
		equal(t, stage, len(s.work(s.Admin, stage, admin.Filter{Name: "operation/pay"})), want)
		equal(t, stage+" by its name alone", len(s.work(s.Admin, stage, admin.Filter{Name: "pay"})), want)
		equal(t, stage+" in another queue", len(s.work(s.Admin, stage, admin.Filter{Name: "operation/x"})), 0)
	}
	equal(t, "invalid stage", codeOf(s.Work(t.Context(), "stuck", admin.Filter{})), retrytype.CodeInvalid)

	s.step("admin") // registers the queue
	listed := s.work(s.tool(), "retrying", admin.Filter{Contains: "timed out"})[0]
	equal(t, "ID and input in a list", string(listed.ID)+listed.Input, failing)

	r := s.request(failing)
	equal(t, "details", r.Stage+" "+r.Input+" "+r.Evidence[0].Kind, `retrying "card of ann" attempt`)
	equal(t, "error in the timeline", strings.Contains(r.Evidence[0].Detail, errTimeout.Error()), true)
}

func TestQueues_BoundsCounts(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	h := s.console()
	for i := range 1001 {
		s.start(strconv.Itoa(i), day)
	}

	var got struct {
		Queues []struct {
			ID        string
			Counts    map[string]int
			Truncated bool
		}
	}
	equal(t, "decode", json.Unmarshal(send(h, "GET /queues.json", "").Body.Bytes(), &got), nil)
	equal(t, "queue", got.Queues[0].ID, "operation/pay")
	equal(t, "count", got.Queues[0].Truncated && got.Queues[0].Counts["scheduled"] == 1000, true)
	equal(t, "navigation", strings.Contains(send(h, "GET /work", "").Body.String(), ">1000&#43;<"), true)
}

func TestPause_NeedsOnlyTheDatabase(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.callErr = nil
	s.step("admin")
	id := s.start("k", 0)

	// A typo must not look like a pause.
	targets := []string{"operation/pya", id, "operation/pay/" + id, "action/admin", "operation/pay"}
	s.submit(s.tool(), command(admin.Pause, targets...), admin.Failed, admin.Failed, admin.Failed, admin.Failed, admin.Done)
	s.step("recover:pay")
	equal(t, "calls while paused", s.calls, 0)
	equal(t, "shown as paused", s.request(id).Paused, true)

	s.submit(s.tool(), command(admin.Resume, "operation/pay"), admin.Done)
	s.clock.Advance(2 * time.Second)
	s.step("recover:pay")
	equal(t, "commits", s.commits, 1)
}

// shardDown cannot search for an operation, like a sharded database that has lost a shard.
type shardDown struct{ *faultyDB }

func (db shardDown) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if keys[0].Table.Name == "operations" {
		return nil, store.Unavailable(errTimeout)
	}
	return db.faultyDB.Read(ctx, keys...)
}

func TestPause_WorksWhileShardIsDown(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.step("admin")

	tool := must(admin.Open(t.Context(), shardDown{s.db}, "shop"))
	s.submit(tool, command(admin.Pause, "operation/pay"), admin.Done)
	s.submit(tool, command(admin.Resume, "operation/pay"), admin.Done)
}

func TestCancel_VoidsOnlyScheduledOperations(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	later, unknown := s.start("later", day), s.unknown("ann", "k")

	s.submit(s.Admin, command(admin.Cancel, unknown, "operation/pay"), admin.Failed, admin.Failed)
	cancel := s.submit(s.tool(), command(admin.Cancel, later), admin.Queued)
	s.step("admin")
	s.wantStatus(cancel, admin.Done)

	equal(t, "states", s.request(later).State+" "+s.request(unknown).State, "VOID UNKNOWN")
	equal(t, "aborts", s.aborts, 1)
	equal(t, "actor", s.request(later).Evidence[0].Actor, "olga")
}

func TestRestored_KeepsStartedOperationFromRunningTwice(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.start("k", 0)
	s.clock.Advance(time.Minute)

	s.submit(s.Admin, command(admin.Restored, "backup of Monday"), admin.Done)
	s.step("recover:pay")
	equal(t, "calls", s.calls, 0)
	equal(t, "state", s.request(id).State, retrytype.StateUnknown)
}

func TestWork_ShowsFailingMessageBeforeItIsDead(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.step("admin")
	s.handleErr = errTimeout
	equal(t, "dead letters", len(s.deadLetters(retryproof.Event{ID: "order/7", Type: "placed", Body: []byte("tea\xff")})), 0)

	for _, a := range []*admin.Admin{s.Admin, s.tool()} {
		listed := s.work(a, "retrying", admin.Filter{})
		equal(t, "listed", len(listed), 1)
		equal(t, "queue", listed[0].Queue, "subscription/billing")
		equal(t, "found", must(a.Find(t.Context(), admin.Search{Key: "order/7"})).Items[0].ID, listed[0].ID)

		r := must(a.Request(t.Context(), listed[0].ID))
		equal(t, "binary input", r.Input, `"tea\xff"`)
		equal(t, "error", r.Evidence[0].Detail, errTimeout.Error())
	}

	id := string(s.work(s.Admin, "retrying", admin.Filter{})[0].ID)
	equal(t, "page", send(s.console(), "GET /request?id="+url.QueryEscape(id), "").Code, 200)
	s.submit(s.Admin, command(admin.Retry, id, id+"x"), admin.Done, admin.Failed)
	cancel := s.submit(s.tool(), command(admin.Cancel, id), admin.Queued)
	s.step("admin")
	s.wantStatus(cancel, admin.Done)

	s.clock.Advance(time.Hour)
	s.step("consume:billing")
	equal(t, "dead letters", must(s.Status(t.Context())).InboxDeadLetters, 1)
	equal(t, "finished", codeOf(s.Request(t.Context(), retrytype.ID(id))), retrytype.CodeNotFound)
}
