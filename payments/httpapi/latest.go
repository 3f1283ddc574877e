package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/store"
)

// paymentsByTime reads the payments of one buyer, or of payments.AnyCaller, newest first. Those of
// the same instant are in order of ID. Its times are in Unix microseconds.
type paymentsByTime struct {
	db    store.DB
	buyer string // a caller, or a merchant's own ID for its customer
}

// page returns up to maxFound payments, newest first, and the cursor of the next page, if there is
// one. A cursor is "<Unix microseconds>:<ID>" of the previous page's last payment, or "" for the
// first page.
func (b paymentsByTime) page(ctx context.Context, now time.Time, cursor string) ([]*payments.Payment, string, error) {
	var rows []*payments.Payment
	until := now.Add(24 * time.Hour).UnixMicro() // another replica's clock may be ahead
	if cursor != "" {
		digits, id, _ := strings.Cut(cursor, ":")
		at, err := strconv.ParseInt(digits, 10, 64)
		if err != nil || at < 0 || at > until {
			return nil, "", errs.Invalid(`"after" must be the value of "next" from the previous page`)
		}

		// First come the remaining payments of the cursor's own microsecond.
		rows, err = b.read(ctx, at, id, at+1)
		if err != nil {
			return nil, "", err
		}
		until = at
	}

	earlier, err := b.before(ctx, until)
	if err != nil {
		return nil, "", err
	}
	rows = append(rows, earlier...)
	slices.SortStableFunc(rows, func(x, y *payments.Payment) int { return y.CreatedAt.Compare(x.CreatedAt) })
	if len(rows) <= maxFound {
		return rows, "", nil
	}
	last := rows[maxFound-1]
	return rows[:maxFound], fmt.Sprintf("%d:%s", last.CreatedAt.UnixMicro(), last.ID), nil
}

// probeRows is the limit of each read.
const probeRows = 2 * maxFound

// before returns the newest payments created before until, in Unix microseconds: more than maxFound, or
// all that exist. They are not sorted.
//
// An index can only be read from old to new, and a read returns at most probeRows rows. So the function
// halves the time range, keeping the newer half, until one read returns all of that range. If it needs
// more payments, it continues with the time before that range. That takes at most 64 reads.
func (b paymentsByTime) before(ctx context.Context, until int64) ([]*payments.Payment, error) {
	oldest, err := b.read(ctx, 0, "", until)
	if err != nil || len(oldest) < probeRows {
		return oldest, err
	}

	var found []*payments.Payment
	from := oldest[0].CreatedAt.UnixMicro() // the oldest payment bounds the search
	for len(found) <= maxFound && from < until {
		middle := from + (until-from)/2
		rows, err := b.read(ctx, middle, "", until)
		if err != nil {
			return nil, err
		}

		// A full read may have missed newer payments, so narrow the range, unless it cannot be split.
		if len(rows) == probeRows && middle > from {
			from = middle
			continue
		}
		found = append(found, rows...)
		until = middle
	}
	return found, nil
}

// read returns the oldest payments created in [from, until), in Unix microseconds, up to probeRows. If
// afterID is set, the payments created exactly at from are included only if their ID sorts after
// afterID.
func (b paymentsByTime) read(ctx context.Context, from int64, afterID string, until int64) ([]*payments.Payment, error) {
	list := store.List{Limit: probeRows}
	indexes := []string{"created"}
	if b.buyer != payments.AnyCaller {
		indexes = []string{"buyers", "shop_buyers"}
		list.Prefix = []store.Value{store.S(b.buyer)}
	}
	position := []store.Value{store.N(from - 1)}
	if afterID != "" {
		position = []store.Value{store.N(from), store.S(afterID)}
	}
	list.After = slices.Concat(list.Prefix, position)

	var rows []*payments.Payment
	for _, index := range indexes {
		list.Index = index
		found, err := payments.PaymentsTable.Rows(ctx, b.db, list)
		if err != nil {
			return nil, err
		}
		rows = append(rows, found...)
	}

	slices.SortFunc(rows, func(x, y *payments.Payment) int {
		return cmp.Or(x.CreatedAt.Compare(y.CreatedAt), cmp.Compare(x.ID, y.ID))
	})
	rows = rows[:min(len(rows), probeRows)]
	return slices.DeleteFunc(rows, func(p *payments.Payment) bool { return p.CreatedAt.UnixMicro() >= until }), nil
}

// latest returns one page of a buyer's payments, newest first, and the cursor of the next page. It
// reads each unfinished payment again, because its row does not distinguish PENDING from UNKNOWN.
func (s *Server) latest(ctx context.Context, buyer, cursor string) (list []payments.Payment, next string, _ error) {
	rows, next, err := paymentsByTime{s.deps.DB, buyer}.page(ctx, s.deps.Clock.Now(), cursor)
	if err != nil {
		return nil, "", err
	}

	for _, row := range rows {
		if row.State.Final() {
			list = append(list, *row)
			continue
		}
		current, err := s.reader.Payment(ctx, row.ID, payments.AnyCaller)
		if errs.IsNotFound(err) { // it never reached the processor, and has just been deleted
			continue
		}
		if err != nil {
			return nil, "", err
		}
		list = append(list, current)
	}
	return list, next, nil
}
