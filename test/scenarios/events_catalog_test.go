package scenarios

// These tests fill the catalog, which records when a topic has first seen each type of event.

import (
	"encoding/json"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const catalogSize = 500

// publishTypes publishes and handles one event of each of n types.
func publishTypes(a *apptest.App, prefix string, n int) {
	a.Helper()
	events := make([]retryproof.Event, n)
	for i := range events {
		events[i] = retryproof.Event{Type: fmt.Sprint(prefix, i), Group: "types"}
	}
	a.Must(a.PublishInTx(nil, events...))
	a.Drain()
}

// previousCatalog is the catalog as the previous release decodes it. It must never be changed.
type previousCatalog struct {
	Types map[string]*struct {
		FirstAt  time.Time
		Bytes    int
		LastPack int64
		Taken    map[string]int64
	}
	Newcomers map[string]*struct {
		RegisteredAt, CreatedAt time.Time
		Replay                  time.Duration
		Started                 bool
	}
	Deleted, Packs int64
}

// readCatalog returns the stored catalog, and the number of packs of kept events beside it.
func readCatalog(a *apptest.App) (c previousCatalog, packs int64) {
	a.Helper()
	tables := outbox.Tables()
	table := tables[slices.IndexFunc(tables, func(t *store.Schema) bool { return t.Name == "inbox_subscriptions" })]
	rows, err := a.Database.List(a.Context(), store.List{Table: table, Limit: 1000})
	a.Must(err)

	for _, row := range rows {
		switch key := row[0].Text; {
		case strings.HasSuffix(key, "~0"):
			decoder := json.NewDecoder(strings.NewReader(row[1].Text))
			decoder.DisallowUnknownFields()
			a.Must(decoder.Decode(&c))
		case strings.HasSuffix(key, "~-1"): // the types that have made room
		case strings.HasPrefix(key, "~"):
			packs++
		}
	}
	return c, packs
}

func TestCatalog_OldestTypeMakesRoom(t *testing.T) {
	apptest.EachQueue(t, func(old *apptest.App) {
		var j journal
		j.subscribe(old, "billing", "placed")
		old.Drain()
		publishTypes(old, "oldest", 1)
		apptest.Idle(time.Minute, old)
		publishTypes(old, "other", catalogSize)
		apptest.Idle(181*time.Minute, old)

		early := series("refunded", "", 30)
		old.Must(old.PublishInTx(nil, early...))
		apptest.Idle(170*time.Minute, old) // longer than a broker replays

		// The process remembers the type that has made room, so that does not become new again.
		publishTypes(old, "oldest", 1)
		c, _ := readCatalog(old)
		apptest.Equal(old, "types", len(c.Types), catalogSize)
		apptest.Equal(old, "has the oldest type", c.Types["oldest0"] != nil, false)

		worker := old.Redeploy()
		j.subscribe(worker, "billing", "placed")
		j.subscribe(worker, "refunds", "refunded")
		apptest.Idle(5*time.Minute, worker, old)
		j.want(old, "refunds", early...)
	})
}

func TestCatalog_RestartLeavesRoomBesideAThousandTypes(t *testing.T) {
	t.Parallel()
	var j journal
	old := apptest.NewApp(t)
	j.subscribe(old, "billing", "placed")
	for _, prefix := range []string{"first", "second"} {
		publishTypes(old, prefix, catalogSize)
		old.Clock.Advance(3 * time.Hour)
	}

	restarted := old.Redeploy()
	j.subscribe(restarted, "billing", "placed")
	publishTypes(restarted, "first", catalogSize)
	publishTypes(restarted, "second", catalogSize)
	early := series("refunded", "a", 30)
	restarted.Must(restarted.PublishInTx(nil, early...))
	restarted.Drain()

	c, _ := readCatalog(restarted)
	apptest.Equal(t, "types", len(c.Types), catalogSize)

	worker := restarted.Redeploy()
	j.subscribe(worker, "billing", "placed")
	j.subscribe(worker, "refunds", "refunded")
	worker.Drain()
	j.want(t, "refunds", early...)
}

func TestCatalog_NewTypesKeepTheirPlace(t *testing.T) {
	t.Parallel()
	var j journal
	old := apptest.NewApp(t)
	j.subscribe(old, "billing", "placed")
	early := series("refunded", "a", 30)
	old.Must(old.PublishInTx(nil, early...))
	old.Drain()

	publishTypes(old, "other", catalogSize)
	old.WantLog("500 types")

	worker := old.Redeploy()
	j.subscribe(worker, "billing", "placed")
	j.subscribe(worker, "refunds", "refunded")
	worker.Drain()
	j.want(t, "refunds", early...)
}

func TestCatalog_KeptEventsExpireAfterTheirTypeHasMadeRoom(t *testing.T) {
	t.Parallel()
	var j journal
	a := apptest.NewApp(t)
	var wanted []string
	for i := range catalogSize {
		wanted = append(wanted, fmt.Sprint("wanted", i))
	}
	j.subscribe(a, "billing", wanted...)
	publishTypes(a, "unwanted", 1)
	apptest.Idle(time.Minute, a)
	publishTypes(a, "wanted", catalogSize-1)

	// Only the relay runs, so the kept event is still there when its type leaves the catalog.
	a.Clock.Advance(3 * time.Hour)
	a.Must(a.PublishInTx(nil, retryproof.Event{Type: wanted[catalogSize-1]}))
	a.WantStep("relay", 1)
	c, packs := readCatalog(a)
	apptest.Equal(t, "has the unwanted type", c.Types["unwanted0"] != nil, false)
	apptest.Equal(t, "packs", packs, 1)

	apptest.Idle(5*time.Minute, a)
	_, packs = readCatalog(a)
	apptest.Equal(t, "packs after the expiry", packs, 0)
}

// An update decodes only the types of its events, and must leave the rest as the previous release expects it.
func TestCatalog_IsReadByThePreviousRelease(t *testing.T) {
	t.Parallel()
	types := []string{"plain", `a"},"Packs":9,"b`, `back\`, "Newcomers", "<&>\u2028é", "[{", `"quoted"`}
	var j journal
	old := apptest.NewApp(t)
	j.subscribe(old, "audit")
	old.Drain()
	a := old.Redeploy()
	j.subscribe(a, "audit")
	j.subscribe(a, "billing", "placed")

	for range 2 {
		for _, name := range types {
			a.Must(a.PublishInTx(nil, retryproof.Event{Type: name}))
			a.Drain()
		}
	}

	c, packs := readCatalog(a)
	apptest.Equal(t, "packs", packs, int64(2*len(types)))
	apptest.Equal(t, "packs in the catalog", c.Packs-c.Deleted, packs)
	apptest.Equal(t, "newcomers", len(c.Newcomers), 1)
	apptest.Equal(t, "types", len(c.Types), len(types))
	for i, name := range types {
		record := c.Types[retrytype.EscapeID(name)]
		if record == nil || record.FirstAt.IsZero() || record.Bytes == 0 || record.LastPack != int64(len(types)+i+1) {
			t.Errorf("the type %q has the record %+v", name, record)
		}
	}
}

//nolint:paralleltest // it measures the allocations of the whole process
func TestCatalog_FurtherTypesAddLittleToAWantedEvent(t *testing.T) {
	bytesPerEvent := func(types int) int64 {
		var j journal
		a := apptest.NewApp(t)
		j.subscribe(a, "billing", "type0")
		publishTypes(a, "type", types)

		// Pruning reads the inbox, so every measurement follows the same number of events.
		a.Must(a.PublishInTx(nil, series("type0", "types", catalogSize+1-types)...))
		a.Drain()

		// A pool that is refilled, or a table that grows, adds megabytes to a few of the events.
		least := int64(math.MaxInt64)
		for range 20 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			publishTypes(a, "type", 1)
			runtime.ReadMemStats(&after)
			least = min(least, int64(after.TotalAlloc-before.TotalAlloc))
		}
		return least
	}

	const noise = 15 << 10
	if few, many := bytesPerEvent(1), bytesPerEvent(catalogSize); many-few > noise {
		t.Errorf("an event allocates %d bytes with one type, and %d with %d", few, many, catalogSize)
	}
}
