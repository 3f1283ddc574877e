package app_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// credentials is a processor client whose API key belongs to the given account.
type credentials struct {
	payments.PSP
	id, mode, key string
	down          bool
	foreign       bool // the account does not have the world's charges
}

func (c credentials) Account(context.Context) (psp.Account, error) {
	if c.down {
		return psp.Account{Mode: c.mode, Credential: c.key}, errors.New("no response")
	}
	return psp.Account{ID: c.id, Mode: c.mode, Credential: c.key}, nil
}

func (c credentials) Retrieve(ctx context.Context, id string) (psp.Charge, error) {
	if c.foreign {
		id = "pi_missing"
	}
	return c.PSP.Retrieve(ctx, id)
}

func TestBindAccount_AcceptsOnlyTheDatabasesAccountAndMode(t *testing.T) {
	t.Parallel()
	const other, unverified = retrytype.CodeInvalid, retrytype.CodeUnavailable
	named := &credentials{id: "acct_1", mode: "test", key: "a"}
	unnamed := &credentials{mode: "test", key: "a"}

	for name, tt := range map[string]struct {
		first  *credentials
		unpaid bool
		then   credentials
		want   retrytype.Code
	}{
		"rotated key":         {first: named, then: credentials{id: "acct_1", mode: "test", key: "b"}},
		"live key":            {first: named, then: credentials{id: "acct_1", mode: "live", key: "b"}, want: other},
		"other account":       {first: named, unpaid: true, then: credentials{id: "acct_2", mode: "test", key: "a"}, want: other},
		"outage, same key":    {first: named, then: credentials{mode: "test", key: "a", down: true}},
		"outage, new key":     {first: named, then: credentials{mode: "test", key: "b", down: true}, want: unverified},
		"outage, live key":    {first: named, then: credentials{mode: "live", key: "b", down: true}, want: other},
		"outage, first start": {unpaid: true, then: credentials{mode: "test", key: "a", down: true}, want: unverified},

		"restricted key":            {first: named, then: credentials{mode: "test", key: "b"}},
		"foreign restricted key":    {first: named, then: credentials{mode: "test", key: "b", foreign: true}, want: other},
		"restricted key, no charge": {first: named, unpaid: true, then: credentials{mode: "test", key: "b"}, want: other},
		"after a restricted key":    {first: unnamed, then: credentials{id: "acct_1", mode: "test", key: "b"}},
		"foreign after a restricted key": {
			first: unnamed, then: credentials{id: "acct_2", mode: "test", key: "b", foreign: true}, want: other,
		},

		"payments without a binding": {then: *named},
		"foreign payments without a binding": {
			then: credentials{id: "acct_1", mode: "live", key: "a", foreign: true}, want: other,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			bind := func(c credentials) error {
				c.PSP = w.psp
				return payments.BindAccount(t.Context(), w.store, c)
			}
			identities := func() int {
				rows, _ := w.store.List(t.Context(), store.List{Table: store.Identities, Limit: 100})
				return len(rows)
			}

			if tt.first != nil {
				if err := bind(*tt.first); err != nil {
					t.Fatal(err)
				}
			}
			if !tt.unpaid {
				want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
			}

			before := identities()
			err := bind(tt.then)
			if retrytype.CodeOf(err) != tt.want || (err == nil) != (tt.want == "") {
				t.Fatalf("got %v, want code %q", err, tt.want)
			}
			if err != nil && identities() != before {
				t.Error("a rejected start changed the database")
			}
		})
	}
}

func TestBindAccount_ConcurrentStartsHaveOneWinner(t *testing.T) {
	t.Parallel()
	for range 50 {
		db := memory.New()
		var errs [2]error
		var starts sync.WaitGroup
		for i, id := range []string{"acct_1", "acct_2"} {
			starts.Go(func() { errs[i] = payments.BindAccount(t.Context(), db, credentials{id: id, mode: "live", key: id}) })
		}
		starts.Wait()

		if (errs[0] == nil) == (errs[1] == nil) {
			t.Fatalf("got %v, want exactly one error", errs)
		}
		if text := errors.Join(errs[:]...).Error(); !strings.Contains(text, "acct_1") || !strings.Contains(text, "acct_2") {
			t.Fatalf("got %q, want both accounts named", text)
		}
	}
}
