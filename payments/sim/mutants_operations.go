package sim

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// updateHook is a database that passes the updates with a given name to a custom function, for
// mutants that act before or after a transaction.
type updateHook struct {
	store.DB
	name   string
	update func(context.Context, store.Op) error
}

func (h updateHook) Update(ctx context.Context, op store.Op) error {
	if op.Name == h.name {
		return h.update(ctx, op)
	}
	return h.DB.Update(ctx, op)
}

// newOperation returns the operation row that op would write to an empty database, or nil if op
// does not begin an operation.
func newOperation(op store.Op) store.Row {
	if op.Name != opBegin {
		return nil
	}

	db := memory.NewFrom(FixedRand{})
	updateErr := db.Update(background, op)
	rows, err := db.List(background, store.List{Table: operationsTable, Limit: 1})
	if errors.Join(updateErr, err) != nil || len(rows) == 0 {
		return nil
	}
	return rows[0]
}

// hidePending implements Options.SkipPending. It removes PENDING payments and refunds from the list of
// operations that are due for recovery. Notifications stay in the list, because no client retries
// them.
func hidePending(l store.List, rows []store.Row) []store.Row {
	if l.Table != operationsTable || l.Index != "due" || l.Prefix == nil {
		return rows
	}
	return slices.DeleteFunc(slices.Clone(rows), func(row store.Row) bool {
		_, isNotification := NotificationOf(l.Table, row)
		return !isNotification && stateOf(operationsTable, row) == "PENDING"
	})
}

// ignoreCaller injects a deliberate bug: a request finds the operation of the first caller who used
// its idempotency key, so one caller can receive another's response.
func ignoreCaller(func() time.Time) RowFilter {
	first := map[store.Value]store.Key{} // by idempotency key, the first caller's row
	shared := map[store.Key]store.Key{}  // by each caller's own row, the row that it gets instead

	return RowFilter{
		Begin: func(op store.Op) {
			if row := newOperation(op); row != nil {
				key := Column(operationsTable, row, "idempotency_key")
				first[key] = cmp.Or(first[key], operationsTable.Of(row))
				shared[operationsTable.Of(row)] = first[key]
			}
		},
		Key: func(op string, key store.Key) store.Key {
			if op != opBegin {
				return key
			}
			return cmp.Or(shared[key], key)
		},
	}
}

// ignoreFingerprint injects a deliberate bug: it makes every stored request fingerprint match the
// incoming request, so a key that is reused for a different request goes undetected.
func ignoreFingerprint(func() time.Time) RowFilter {
	var begun store.Row
	return RowFilter{
		Begin: func(op store.Op) { begun = newOperation(op) },
		Read: func(op string, key store.Key, row store.Row) store.Row {
			if op != opBegin || begun == nil || row == nil || key.Table != operationsTable {
				return row
			}
			return withColumn(key.Table, row, "fingerprint", Column(operationsTable, begun, "fingerprint"))
		},
	}
}

// withoutDurableGuard injects a deliberate bug: it simulates a service with no permanent record of
// an idempotency key: each time the stored response has expired, a retry gets a new payment ID.
func withoutDurableGuard(in *Incarnation) {
	expired := func(h http.Header) bool {
		id := store.S(derivedID(bearer(h), h.Get(idempotency.HeaderKey)))
		rows, _ := in.conn.db.Read(background, operationsTable.At(id))
		updated := timeColumn(operationsTable, rows[0], "updated_at")
		return !updated.IsZero() && in.p.clockNow().Sub(updated) > in.w.options.Config.ResponseTTL
	}

	in.middleware = func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			// The payment ID is derived from the key, so a changed key gives a new payment.
			for r.URL.Path == "/payments" && expired(r.Header) {
				r.Header.Set(idempotency.HeaderKey, r.Header.Get(idempotency.HeaderKey)+"-expired")
			}
			next.ServeHTTP(w, r)
		})
	}
}

// recordAfterCall injects a deliberate bug: it keeps the rows of a new payment in memory until the
// payment processor responds, instead of committing them before the call.
func recordAfterCall(in *Incarnation) {
	unwritten := map[store.Key]store.Row{}
	holdBack := func(w store.Write) bool {
		table := w.Key.Table
		if table != operationsTable && table != paymentsTable {
			return false
		}
		if !w.Insert || stateOf(table, w.Row) != "PENDING" || !strings.HasPrefix(w.Key.At[0].Text, "pay_") {
			return false
		}
		unwritten[w.Key] = w.Row
		return true
	}

	in.filter(RowFilter{
		Read: func(op string, key store.Key, row store.Row) store.Row {
			if row == nil && op == opTransition {
				return unwritten[key]
			}
			return row
		},
		Write: func(op string, writes []store.Write) []store.Write {
			if op == opBegin {
				return slices.DeleteFunc(writes, holdBack)
			}

			// A transition to UNKNOWN writes only the operation's row. Add the payment's row, which
			// was held back and would otherwise be missing.
			for _, w := range writes {
				key := paymentsTable.At(w.Key.At[0])
				if w.Key.Table == operationsTable && stateOf(operationsTable, w.Row) == "UNKNOWN" && unwritten[key] != nil {
					return append(writes, store.Write{Key: key, Row: unwritten[key]})
				}
			}
			return writes
		},
	})
}

// replayPendingResponse injects a deliberate bug: it makes retries read a payment's
// operation row as it was when the outcome became UNKNOWN, so they get 202 even after the
// payment is final.
func replayPendingResponse(func() time.Time) RowFilter {
	frozen := map[store.Key]store.Row{}
	return RowFilter{
		Write: eachWrite(operationsTable, func(op string, w *store.Write) {
			if op == opTransition && stateOf(operationsTable, w.Row) == "UNKNOWN" {
				frozen[w.Key] = w.Row
			}
		}),
		Read: func(op string, key store.Key, row store.Row) store.Row {
			if old := frozen[key]; old != nil && op == opBegin {
				return old
			}
			return row
		},
	}
}

// withoutFencing injects a deliberate bug: it lets processes of the given role change an
// operation's state after they have lost its lease. Each task sees the rows as they were when it
// acquired the lease, so its owner and state checks always pass.
func withoutFencing(role string) func(*Incarnation) {
	type lease struct {
		task any
		key  store.Key
	}

	return func(in *Incarnation) {
		if roleOf(in.p.Name) != role {
			return
		}

		leased := map[lease]store.Row{}
		in.filter(RowFilter{
			Write: eachWrite(operationsTable, func(op string, w *store.Write) {
				if op == opBegin || op == opTakeover || op == opClaimWork {
					leased[lease{in.w.RunningTask(), w.Key}] = w.Row
				}
			}),
			Read: func(op string, key store.Key, row store.Row) store.Row {
				if old := leased[lease{in.w.RunningTask(), key}]; old != nil && op == opTransition {
					return old
				}
				return row
			},
		})
	}
}

// forgetOnTakeover injects a deliberate bug: it shows a payment whose lease has expired to a retry
// as if its key had been freed, so the retry creates the payment again.
func forgetOnTakeover(in *Incarnation) {
	if roleOf(in.p.Name) != "api" {
		return
	}

	// hidden is the ID of the payment that the current transaction must not see. retry is set if that
	// transaction belongs to a payment request, and not to a status check.
	var hidden store.Value
	retry := false
	in.filter(RowFilter{
		Begin: func(op store.Op) {
			retry = op.Name == opTakeover || stateOf(operationsTable, newOperation(op)) == "PENDING"
		},
		Read: func(op string, key store.Key, row store.Row) store.Row {
			switch {
			case !retry || op != opBegin && op != opTakeover:
			case key.Table == operationsTable: // always read before the payment
				hidden = store.Value{}
				expired := timeColumn(key.Table, row, "lease_expires_at").Before(in.p.clockNow())
				if expired && stateOf(key.Table, row) == "PENDING" && Column(key.Table, row, "endpoint").Text == "payments" {
					hidden = key.At[0]
					return withColumn(key.Table, row, "state", store.S("RELEASED"))
				}
			case key.Table == paymentsTable && key.At[0] == hidden:
				return nil
			}
			return row
		},
	})
}

// assumeRollback injects a deliberate bug: it marks a payment as FAILED when the commit of its
// result is not acknowledged.
func assumeRollback(in *Incarnation) {
	db := in.DB
	in.DB = updateHook{db, opTransition, func(ctx context.Context, op store.Op) error {
		err := db.Update(ctx, op)
		if retrytype.CodeOf(err) != retrytype.CodeUnknown {
			return err
		}

		i := slices.IndexFunc(op.Reads, func(key store.Key) bool { return key.Table == operationsTable })
		operation := op.Reads[i]
		payment := paymentsTable.At(operation.At[0])
		op.Decide = func(tx *store.Tx) error {
			if tx.Row(payment) == nil || stateOf(operationsTable, tx.Row(operation)) != "PENDING" {
				return nil
			}
			for _, key := range []store.Key{operation, payment} {
				tx.SetRow(key, withColumn(key.Table, tx.Row(key), "state", store.S("FAILED")))
			}
			return nil
		}
		return errors.Join(err, db.Update(ctx, op))
	}}
}

// deleteReleased injects a deliberate bug: it deletes an operation's row instead
// of marking it RELEASED. A RELEASED row is the tombstone that rejects delayed writes from the
// attempt that gave up the key.
func deleteReleased(func() time.Time) RowFilter {
	return RowFilter{Write: eachWrite(operationsTable, func(_ string, w *store.Write) {
		if stateOf(operationsTable, w.Row) == "RELEASED" {
			w.Row = nil
		}
	})}
}

// readFromReplica injects a deliberate bug: it makes new requests read existing operation
// rows as they were 3 s earlier, as on a lagging replica.
func readFromReplica(now func() time.Time) RowFilter {
	type version struct {
		visibleAt time.Time
		row       store.Row
	}

	history := map[store.Key][]version{}
	return RowFilter{
		Write: eachWrite(operationsTable, func(_ string, w *store.Write) {
			history[w.Key] = append(history[w.Key], version{now().Add(3 * time.Second), w.Row})
		}),
		Read: func(op string, key store.Key, row store.Row) store.Row {
			if op != opBegin || row == nil {
				return row
			}
			for _, v := range slices.Backward(history[key]) {
				if !v.visibleAt.After(now()) && v.row != nil {
					return v.row
				}
			}
			return row
		},
	}
}

// rekeyedCharges wraps the payment processor's client and replaces the idempotency key of each
// charge request with the result of its key function.
type rekeyedCharges struct {
	payments.PSP
	key func(psp.ChargeRequest) string
}

func (c rekeyedCharges) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	r.Key = c.key(r)
	return c.PSP.Charge(ctx, r)
}

// timeoutAsDecline injects a deliberate bug: it reports a charge with an unknown outcome as
// declined.
type timeoutAsDecline struct{ payments.PSP }

func (t timeoutAsDecline) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	charge, err := t.PSP.Charge(ctx, r)
	if err == nil || retrytype.OutcomeOf(err) != retrytype.Unknown {
		return charge, err
	}

	return psp.Charge{
		Reference:   r.Reference,
		Amount:      r.Amount,
		Currency:    r.Currency,
		State:       psp.Declined,
		DeclineCode: "timeout",
	}, nil
}

// randomRefundKeys injects a deliberate bug: it sends each refund attempt with a new idempotency
// key.
type randomRefundKeys struct {
	payments.PSP
	rand entropy.Source
}

func (k randomRefundKeys) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	r.Key = entropy.Token(k.rand)
	return k.PSP.Refund(ctx, r)
}
