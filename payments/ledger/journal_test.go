package ledger_test

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// journal is a test fixture with its own database.
type journal struct {
	*testing.T
	db *memory.Store
}

func newJournal(t *testing.T) journal {
	t.Parallel()
	return journal{t, memory.New()}
}

func (j journal) is(got, want any) {
	j.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		j.Errorf("got  %v\nwant %v", got, want)
	}
}

// entry holds the arguments of ledger.Post.
type entry struct {
	from string
	ledger.Posting
}

func (e entry) post(tx *store.Tx) error { return ledger.Post(tx, e.from, e.Posting, time.Unix(1, 0)) }

// moves is an entry that takes an amount from one account to another.
func moves(ref, from, to string, amount int64) entry {
	return entry{from, ledger.Posting{Account: to, Currency: "USD", Amount: amount, Ref: ref}}
}

// posts writes entries and returns the error code, if any. A rejected call writes nothing.
func (j journal) posts(entries ...entry) retrytype.Code {
	j.Helper()
	before := j.lines()
	err := j.db.Update(j.Context(), store.Op{Decide: func(tx *store.Tx) (err error) {
		for _, e := range entries {
			err = cmp.Or(err, e.post(tx))
		}
		return err
	}})
	if err != nil && (retrytype.OutcomeOf(err) != retrytype.NotDone || j.lines() != before) {
		j.Errorf("got %v and %d lines, want nothing written beside the %d", err, j.lines(), before)
	}
	return retrytype.CodeOf(err)
}

func (j journal) lines() (n int) {
	j.Helper()
	if err := ledger.Each(j.Context(), j.db, func(ledger.Posting) { n++ }); err != nil {
		j.Fatal(err)
	}
	return n
}

func (j journal) balance(account, currency string) any {
	n, err := ledger.Balance(j.Context(), j.db, account, currency)
	if err != nil {
		return retrytype.CodeOf(err)
	}
	return n
}

// An identical entry is skipped, and a different entry with the same ref is rejected.
func TestPost_OneEntryPerRef(t *testing.T) {
	j := newJournal(t)
	first := moves("r1", "transit", "merchant:m1", 100)
	for range 3 {
		j.is(j.posts(first), "")
	}

	j.is(j.posts(first, moves("r2", "transit", "merchant:m1", 5)), "")
	j.is(j.balance("merchant:m1", "USD"), 105)
	for _, other := range []entry{
		moves("r1", "transit", "merchant:m1", 99), moves("r1", "transit", "merchant:m2", 100), moves("r1", "a", "merchant:m1", 100),
		// These are invalid under any ref.
		moves("", "a", "b", 1), moves("r3", "", "b", 1), moves("r3", "a", "", 1), moves("r3", "a", "a", 1),
		moves("r3", "a", "b", 0), moves("r3", "a", "b", math.MinInt64), moves("r3", "merchant:m1", "b", 1),
		moves(strings.Repeat("r", 1000), "a", "b", 1),
	} {
		j.is(j.posts(moves("new", "transit", "merchant:m1", 7), other), retrytype.CodeInvalid)
	}

	euros := moves("r1", "transit", "merchant:m1", 100)
	euros.Currency = "EUR"
	j.is(j.posts(euros), retrytype.CodeInvalid)
	j.is(j.balance("merchant:m1", "USD"), 105)
	j.is(j.lines(), 2)
}

func TestBalance_SumsByAccountAndCurrency(t *testing.T) {
	j := newJournal(t)
	j.is(j.balance("merchant:m1", "USD"), 0)
	j.is(j.posts(moves("r1", "a", "merchant:m1", math.MaxInt64)), "")
	j.is(
		j.posts(moves("r2", "b", "merchant:m1", 1)),
		retrytype.CodeInvalid,
	) // a running balance rejects an overflow when posting
	j.is(j.posts(moves("r3", "a", "b", 1)), "")
	j.is(j.balance("merchant:m1", "EUR"), 0)
	kept := ""
	err := ledger.EachBalance(
		t.Context(),
		j.db,
		func(p ledger.Posting) { kept += fmt.Sprintln(p.Account, p.Amount, p.Currency) },
	)
	j.is(fmt.Sprint(kept, err), fmt.Sprintf("merchant:m1 %d USD\n<nil>", math.MaxInt64))
}

// A slow transaction can commit behind the feed's cursor.
func TestFeed_DeliversLateCommits(t *testing.T) {
	j := newJournal(t)
	feed := ledger.NewFeed(j.db)
	read := func(want ...string) {
		t.Helper()
		got := []string{}
		list, err := feed.Read(t.Context(), 10)
		for _, c := range list {
			got = append(got, c.Ref)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v, %v, want %v", got, err, want)
		}
	}

	err := j.db.Transact(t.Context(), store.TxOptions{}, func(_ context.Context, slow store.DB) error {
		post := moves("slow", "transit", "merchant:m1", 1).post
		if err := slow.Update(t.Context(), store.Op{Decide: post}); err != nil {
			return err
		}
		j.is(j.posts(moves("fast", "transit", "merchant:m1", 2), moves("other", "a", "b", 2)), "")
		read("fast")
		read()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	for range 2 { // unconfirmed changes are redelivered
		feed.Restart()
		read("slow", "fast")
	}
	if err := feed.Confirm(t.Context()); err != nil {
		t.Fatal(err)
	}

	read()
	feed.Restart()
	read()
}
