package payments

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/patterns/reconcile"
)

// Reconciliation is the comparison of a period, apart for payments and refunds.
type Reconciliation struct {
	Payments reconcile.Report `json:"payments"`
	Refunds  reconcile.Report `json:"refunds"`
	// Elsewhere counts what the PSP holds for other ledgers. It is left out.
	Elsewhere int `json:"elsewhere"`
}

// Reconcile compares the PSP's records of a period with the ledger's. by is who wants it: what it settles is kept with
// that name.
func (s *System) Reconcile(ctx context.Context, by string, from, to time.Time, c reconcile.Config) (Reconciliation, error) {
	if s.deps.Lister == nil {
		return Reconciliation{}, retryproof.Reject(retryproof.CodeInvalid, "payments: Deps.Lister is missing: the PSP's records cannot be listed", nil)
	}
	var out Reconciliation
	ledger, err := s.deps.Store.Identity.InstallationID(ctx)
	if err != nil {
		return out, err
	}
	compare := func(m *movement) (reconcile.Report, error) {
		return reconcile.Run(ctx, ourBook{m, by}, theirBook{m, ledger, &out.Elsewhere}, from, to, c)
	}
	if out.Payments, err = compare(&s.charges); err != nil {
		return out, err
	}
	out.Refunds, err = compare(&s.refunds)
	return out, err
}

// byReconciliation is who settles what a reconciliation has found.
const byReconciliation = "reconciliation"

// pageOfRecords is how many of our payments are read at a time.
const pageOfRecords = 500

// theirBook is what the PSP holds for this ledger, or for none. elsewhere counts what is another ledger's.
type theirBook struct {
	*movement
	ledger    retryproof.InstallationID
	elsewhere *int
}

// List implements reconcile.Remote.
func (b theirBook) List(ctx context.Context, from, to time.Time, after string) ([]reconcile.Entry, string, error) {
	page, next, err := b.theirs(ctx, from, to, after)
	var out []reconcile.Entry
	for _, r := range page {
		ledger, id, named := retryproof.CutInstallation(r.key) // no id for what somebody made by hand
		if named && ledger != b.ledger {
			*b.elsewhere++
			continue
		}
		out = append(out, reconcile.Entry{Reference: id, Ref: r.ref, Amount: r.amount, Currency: r.currency,
			Formatted: b.s.deps.Currencies.Format(r.amount, r.currency), State: r.state, At: r.createdAt})
	}
	return out, next, err
}

// ourBook is our payments, or our refunds. by is who settles.
type ourBook struct {
	*movement
	by string
}

func (b ourBook) entryOf(t transfer) reconcile.Entry {
	return reconcile.Entry{Reference: string(t.id), Ref: t.ref, Amount: t.amount, Currency: t.currency,
		Formatted: b.s.deps.Currencies.Format(t.amount, t.currency), State: t.state, At: t.createdAt}
}

// List implements reconcile.Ledger.
func (b ourBook) List(ctx context.Context, from, to time.Time, after string) (_ []reconcile.Entry, next string, err error) {
	id, at, err := fromCursor(after)
	if err != nil {
		return nil, "", err
	}
	page, err := b.ours(ctx, from, to, transfer{id: id, createdAt: at})
	if len(page) == pageOfRecords {
		last := page[pageOfRecords-1]
		next = cursor(last.id, last.createdAt)
	}
	return each(page, b.entryOf), next, err
}

// Get implements reconcile.Ledger.
func (b ourBook) Get(ctx context.Context, reference string) (reconcile.Entry, bool, error) {
	t, found, err := b.get(ctx, retryproof.ID(reference))
	return b.entryOf(t), found, err
}

// Settle implements reconcile.Ledger: the entry of the PSP's list is the evidence.
func (b ourBook) Settle(ctx context.Context, reference string, there reconcile.Entry) (bool, error) {
	t, found, err := b.get(ctx, retryproof.ID(reference))
	if err != nil || !found {
		return false, err
	}
	if t, err = b.s.withPayment(ctx, t); err != nil {
		return false, err
	}
	_, err = b.resolver.Decide(ctx, resolve.Verdict{ID: t.id, Finish: b.finish(t, there.State, there.Ref, byReconciliation), By: b.by,
		Reason: fmt.Sprintf("the processor lists %s: %s, %s, made %s", there.Ref, there.State, there.Formatted, there.At.UTC().Format(time.RFC3339))})
	if code := retryproof.CodeOf(err); code == retryproof.CodeStateChanged || code == retryproof.CodeInProgress {
		return false, nil // somebody else was faster, or is about to be
	}
	return err == nil, err
}

// cursor is a place in one of our lists, as text.
func cursor(id retryproof.ID, created time.Time) string {
	return strconv.FormatInt(created.UnixMicro(), 10) + ":" + string(id)
}

func fromCursor(s string) (retryproof.ID, time.Time, error) {
	if s == "" {
		return "", time.Time{}, nil
	}
	micros, id, _ := strings.Cut(s, ":")
	at, err := strconv.ParseInt(micros, 10, 64)
	if err != nil || id == "" {
		return "", time.Time{}, invalid("the cursor of a list is broken")
	}
	return retryproof.ID(id), time.UnixMicro(at).UTC(), nil
}

// maxPeriod bounds a reconciliation over HTTP.
const maxPeriod = 31 * 24 * time.Hour

// periodBody says what to reconcile.
type periodBody struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// Settle closes what is unknown here and definite at the processor.
	Settle bool `json:"settle"`
}

func readPeriod(r *http.Request) (body periodBody, err error) {
	d := json.NewDecoder(http.MaxBytesReader(nil, r.Body, 16<<10))
	d.DisallowUnknownFields()
	if d.Decode(&body) != nil || d.More() || !body.From.Before(body.To) || body.To.Sub(body.From) > maxPeriod {
		err = invalid(`a period is {"from": "2026-03-01T00:00:00Z", "to": "2026-03-02T00:00:00Z", "settle": false}, of at most 31 days`)
	}
	return body, err
}

// reconcileForOperator compares a period with the processor's records. Unknowns that
// could not be closed are in the report, each with its error: it is answered with 200.
func (s *System) reconcileForOperator(r *http.Request, name string) (any, error) {
	body, err := readPeriod(r)
	if err != nil {
		return nil, err
	}
	out, err := s.Reconcile(r.Context(), asOperator+name, body.From, body.To, reconcile.Config{Settle: body.Settle})
	if err != nil {
		return nil, err
	}
	s.deps.Log.Info("a period was reconciled", "by", name, "from", body.From, "to", body.To,
		"differences", len(out.Payments.Differences)+len(out.Refunds.Differences), "settled", out.Payments.Settled+out.Refunds.Settled,
		"failed", out.Payments.Failed+out.Refunds.Failed)
	return out, nil
}
