package sequence_test

import (
	"testing"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/store/memory"
)

// With versions the post ends up unliked; without them it ends up liked.
func TestApply_PreventsLostUpdate(t *testing.T) {
	t.Parallel()
	store, unversioned := sequence.In(memory.New()), ""
	var versioned sequence.Mark
	for _, w := range []sequence.Write{write(41, "liked"), write(42, "unliked"), write(41, "liked")} {
		r, err := store.Apply(t.Context(), w)
		if err != nil {
			t.Fatal(err)
		}
		versioned, unversioned = r.Mark, string(w.Value)
	}

	if string(versioned.Value) != "unliked" || unversioned != "liked" {
		t.Errorf("got %q with versions and %q without, want unliked and liked", versioned.Value, unversioned)
	}
}

// A reinstalled app reuses old numbers, which are rejected until it calls Restore.
func TestRestore_RecoversAfterReinstall(t *testing.T) {
	t.Parallel()
	store := sequence.In(memory.New())
	send := func(n int64, value string) sequence.Result {
		r, err := store.Apply(t.Context(), write(n, value))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}

	send(1, "liked")
	send(2, "unliked")
	c := counter(t, &sequence.MemoryJournal{}, phone)
	if got := send(next(t, c), "liked").Status; got != sequence.Stale {
		t.Errorf("got %v, want stale", got)
	}
	if got := send(next(t, c), "liked").Status; got != sequence.Mismatch {
		t.Errorf("got %v, want mismatch", got)
	}

	last, err := store.Last(t.Context(), phone)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Restore(t.Context(), last.Version); err != nil {
		t.Fatal(err)
	}
	if got := send(next(t, c), "liked"); got.Status != sequence.Applied || got.Mark.Version != 3 {
		t.Errorf("got %v of version %d, want applied of 3", got.Status, got.Mark.Version)
	}
}
