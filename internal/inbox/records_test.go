package inbox

import (
	"bytes"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func entry(id string, expiresAt time.Time) core.InboxEntry {
	return core.InboxEntry{Consumer: "shop/ledger", Source: "shop", EventID: id, ExpiresAt: expiresAt}
}

func TestRecord_DuplicateOnlyExtendsTheExpiry(t *testing.T) {
	t.Parallel()
	db := memory.New()
	for i, step := range []struct{ expiresAt, want time.Time }{
		{noon, noon},
		{noon.Add(time.Hour), noon.Add(time.Hour)},
		{noon, noon.Add(time.Hour)},
	} {
		e := entry("a", step.expiresAt)
		first := must(Record(t.Context(), db, []core.InboxEntry{e, e}, noon))
		stored := must(messages.Find(t.Context(), db, RowKey(e).Values()...))
		if first[0] != (i == 0) || first[1] || !stored.ExpiresAt.Equal(step.want) {
			t.Errorf("delivery %d: got %v and the expiry %v, want %v", i+1, first, stored.ExpiresAt, step.want)
		}
	}
}

func TestProof_HoldsOnlyForTheRowThatItsCommitInserted(t *testing.T) {
	t.Parallel()
	db, a := memory.New(), entry("a", noon)
	must(Record(t.Context(), db, []core.InboxEntry{a}, noon))

	for name, test := range map[string]struct {
		proof Proof
		want  bool
	}{
		"its own row":                  {Proof{Row: RowKey(a)}, true},
		"a lost row":                   {Proof{Row: RowKey(entry("b", noon))}, false},
		"a witness":                    {Proof{Row: RowKey(entry("b", noon)), Witness: &a}, true},
		"a lost witness":               {Proof{Row: RowKey(a), Witness: new(entry("b", noon))}, false},
		"a witness that was put again": {Proof{Row: RowKey(a), Witness: new(entry("a", noon.Add(-time.Second)))}, false},
	} {
		holds := func(tx *store.Tx) (bool, error) { return test.proof.Holds(tx), nil }
		if got := must(store.UpdateResult(t.Context(), db, noon, holds)); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}

func TestDeadLetters_KeepEachBodyWholeUnderOneID(t *testing.T) {
	t.Parallel()
	records := Records{DB: memory.New(), Service: "shop", Subscription: "ledger"}
	add := func(body []byte) string {
		d := queue.Delivery{Message: queue.Message{ID: "a", Body: body}}
		return must(records.addDeadLetter(t.Context(), records.NewDeadLetter(d, "boom", noon)))
	}

	bodies := [][]byte{bytes.Repeat([]byte("abc"), partBytes), []byte("tea")}
	keys := []string{add(bodies[0]), add(bodies[1]), add(bodies[0])}
	if keys[0] == keys[1] || keys[0] != keys[2] || must(records.CountDeadLetters(t.Context())) != 2 {
		t.Fatalf("got the keys %q, want one for each body", keys)
	}

	for i, body := range bodies {
		if letter := must(records.FindDeadLetter(t.Context(), keys[i])); !bytes.Equal(letter.Body, body) {
			t.Errorf("got a body of %d bytes, want its %d", len(letter.Body), len(body))
		}
		must(records.Discard(t.Context(), keys[i]))
	}
	if left := must(bodyParts.Rows(t.Context(), records.DB, store.List{Limit: 10})); len(left) > 0 {
		t.Errorf("%d parts are left of a discarded letter", len(left))
	}
}
