package engine

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestCheckMove_RejectsEachBrokenInvariant(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	due := dueItem(t, now)
	leased := scheduler.Item{Owner: "a", Until: now}

	for name, test := range map[string]struct {
		from  retrytype.State // empty for an insert
		after Record
		valid bool
	}{
		"start":                 {"", Record{State: Scheduled, Item: due}, true},
		"first call":            {Scheduled, Record{State: Pending, Calls: 1, Item: due}, true},
		"held":                  {Scheduled, Record{State: Unknown, Calls: 1, Held: true, Item: due}, true},
		"success":               {Unknown, Record{State: Succeeded}, true},
		"listed failure":        {Pending, Record{State: Failed, NeedsReview: true, Item: due}, true},
		"called again":          {Failed, Record{State: Scheduled, Item: due}, true},
		"Once takes a free key": {Released, Record{State: Unknown, API: APIOnce}, true},

		"Once takes a used key": {Pending, Record{State: Succeeded, API: APIOnce}, false},
		"success reopened":      {Succeeded, Record{State: Scheduled, Item: due}, false},
		"void succeeds":         {Void, Record{State: Succeeded}, false},
		"freed key leased":      {Released, Record{State: Released, Item: leased}, false},
		"freed key due":         {Released, Record{State: Released, Item: due}, false},
		"never due":             {Pending, Record{State: Unknown, Calls: 1}, false},
		"doubt without a call":  {Pending, Record{State: Unknown, Item: due}, false},
		"call forgotten":        {Unknown, Record{State: Scheduled, Calls: 1, Item: due}, false},
		"held without doubt":    {Unknown, Record{State: Scheduled, Held: true, Item: due}, false},
		"listed but unfinished": {Failed, Record{State: Scheduled, NeedsReview: true, Item: due}, false},
	} {
		var before *Record
		if test.from != "" {
			before = &Record{State: test.from}
		}
		if err := CheckMove(before, &test.after); (err == nil) != test.valid {
			t.Errorf("%s: got %v, want valid = %v", name, err, test.valid)
		}
	}
}

func TestCheckWrites_ReportsAWriteOfTheScheduler(t *testing.T) {
	t.Parallel()
	db := memory.New()
	var reported []error

	for want, state := range []retrytype.State{Succeeded, Scheduled} {
		op := store.Op{Decide: func(tx *store.Tx) error {
			row := &recordRow{record: Record{ID: "op_1", Service: "shop", Name: "pay", State: state}}
			work.Save(tx, row, time.Unix(1, 0))
			return nil
		}}
		op = CheckWrites(op, time.Time{}, func(err error) { reported = append(reported, err) })
		if err := db.Update(t.Context(), op); err != nil {
			t.Fatal(err)
		}
		if len(reported) != want {
			t.Errorf("after writing %s: got %v, want %d errors", state, reported, want)
		}
	}
}

// dueItem returns an item that is in the scheduler's index, where only a write can put it.
func dueItem(t *testing.T, now time.Time) scheduler.Item {
	t.Helper()
	row := &recordRow{record: Record{ID: "op_1", State: Scheduled}}
	err := memory.New().Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
		work.Save(tx, row, now)
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	return row.record.Item
}
