package admin_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// lateDB keeps one of its updates back, and reports it as unconfirmed.
type lateDB struct {
	*faultyDB
	passing int // the number of updates before that one
	late    store.Op
}

func (db *lateDB) Update(ctx context.Context, op store.Op) error {
	db.passing--
	if db.passing != -1 {
		return db.faultyDB.Update(ctx, op)
	}
	db.late = op
	return store.Unconfirmed(errTimeout)
}

func TestPause_LateWriteDoesNotUndoResume(t *testing.T) {
	t.Parallel()
	for write := range 3 { // the audit record, the change and the result
		s := newShop(t)
		s.step("admin")
		id := s.start("k", day)

		db := &lateDB{faultyDB: s.db, passing: write}
		tool := must(admin.Open(t.Context(), db, "shop"))
		_, _ = tool.Submit(t.Context(), command(admin.Pause, "operation/pay")) // any result is valid
		s.submit(s.Admin, command(admin.Resume, "operation/pay"), admin.Done)

		_ = s.db.Update(t.Context(), db.late) // it may be rejected
		s.clock.Advance(2 * time.Minute)
		s.step("admin")
		equal(t, "paused", s.request(id).Paused, false)
	}
}

func TestRestored_EndsQueuedActionsExceptErasures(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.unknown("ann", "k")
	void := s.submit(s.tool(), resolution("VOID", "", id), admin.Queued)
	erase := s.submit(s.tool(), command(admin.Erase, "ann"), admin.Queued)

	s.submit(s.Admin, command(admin.Restored, "backup"), admin.Done)
	s.step("admin")
	s.wantStatus(void, admin.Unconfirmed)
	s.wantStatus(erase, admin.Done)
	equal(t, "state", s.request(id).State, retrytype.StateUnknown)

	s.clock.Advance(2 * time.Minute)
	s.submit(s.Admin, resolution("VOID", "", id), admin.Done)
}
