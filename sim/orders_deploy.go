package sim

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// topUp is the meaning of a top-up's input, whichever release's type holds it.
type topUp struct {
	topUpHeader
	money string // such as "3000 JPY"
}

// topUpHeader holds the fields that every release can read.
type topUpHeader struct {
	Intent string `json:"intent"`
	// Accepted is the money as the release that stored the input understood it. Only the auditor
	// reads it.
	Accepted string `json:"accepted"`
}

// topUpInput is one release's type for the input of a top-up.
type topUpInput[In any] interface {
	// with returns an input that holds as much of the arguments as this release knows about.
	with(h topUpHeader, amount int64, currency string) In
	meaning() topUp
}

// firstInput is the input of the first release, which charges only dollars.
type firstInput struct {
	topUpHeader
	Amount int64 `json:"amount"`
}

func (firstInput) with(h topUpHeader, amount int64, _ string) firstInput {
	return firstInput{h, amount}
}

func (in firstInput) meaning() topUp { return topUp{in.topUpHeader, fmt.Sprint(in.Amount, " USD")} }

// addedInput adds a field, which is empty for dollars.
type addedInput struct {
	firstInput
	Currency string `json:"currency"`
}

func (addedInput) with(h topUpHeader, amount int64, currency string) addedInput {
	return addedInput{firstInput{h, amount}, currency}
}

func (in addedInput) meaning() topUp {
	if in.Currency == "" {
		return in.firstInput.meaning()
	}
	return topUp{in.topUpHeader, fmt.Sprint(in.Amount, " ", in.Currency)}
}

// renamedInput renames a field, so it and firstInput cannot read each other.
type renamedInput struct {
	topUpHeader
	Cents int64 `json:"cents"`
}

func (renamedInput) with(h topUpHeader, amount int64, _ string) renamedInput {
	return renamedInput{h, amount}
}

func (in renamedInput) meaning() topUp { return firstInput{in.topUpHeader, in.Cents}.meaning() }

// release defines the top-up operation with one version of its input type, and returns its route.
type release func(*orderService, *idempotency.Keys[store.DB]) (http.Handler, error)

func serveTopUps[In topUpInput[In]](s *orderService, keys *idempotency.Keys[store.DB]) (http.Handler, error) {
	runner, err := retryproof.Define(s.client, "top-up", retryproof.Operation[store.DB, In, string, string]{
		Call: func(ctx context.Context, key string, in In) (string, error) {
			return s.external(ctx, "cards charge", func() error { return s.cards.charge(key, in.meaning()) })
		},
		RetryFor: 23 * time.Hour,
		Lookup: func(ctx context.Context, key string, _ In) (string, error) {
			return s.external(ctx, "cards find", func() error { return s.cards.find(key) })
		},
		Commit: func(ctx context.Context, tx store.DB, in In, _ string) (string, error) {
			t := in.meaning()
			return s.write(ctx, tx, journalEntry{intent: t.Intent, money: t.money})
		},
	})
	if err != nil {
		return nil, err
	}

	return idempotency.Serve(keys, runner, func(r *http.Request, _ retrytype.Scope, _ []byte) (in In, err error) {
		query := r.URL.Query()
		amount, err := strconv.ParseInt(query.Get("amount"), 10, 64)
		header, currency := topUpHeader{Intent: query.Get("intent")}, query.Get("currency")
		header.Accepted = in.with(header, amount, currency).meaning().money
		return in.with(header, amount, currency), err
	}), nil
}

// rollout is the deploy fault. The first of the two processes runs the first release throughout.
// The second runs the next release, is rolled back for a while, and then runs it again.
type rollout struct {
	run        *subjectRun
	next       release
	rolledBack bool
	second     *Process // the second process that last asked for its release
}

func newRollout(r *subjectRun) *rollout {
	w := r.w
	next := oneOf(w.rand, serveTopUps[firstInput], serveTopUps[addedInput], serveTopUps[renamedInput])
	d := &rollout{run: r, next: next}

	w.After(checkInterval+w.upTo(3*time.Second), func() {
		if w.chance(0.75) {
			d.restart("rolled back", true)
			w.After(w.extent(time.Minute), func() { d.restart("deployed", false) })
		}
	})
	return d
}

func (d *rollout) restart(outcome string, rolledBack bool) {
	d.rolledBack = rolledBack
	d.run.w.record(d.second.Name, "deploy", outcome, "")
	d.second.Kill()
}

// release returns the release of the process that is starting.
func (d *rollout) release() release {
	isSecond := d.run.process[1] != d.second
	if d.second = d.run.process[1]; isSecond && !d.rolledBack {
		return d.next
	}
	return serveTopUps[firstInput]
}
