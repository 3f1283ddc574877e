package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// position is a place in a list by creation time: a time in Unix microseconds, and an ID among the rows
// of that instant.
type position struct {
	at int64
	id retrytype.ID
}

func (p position) String() string { return fmt.Sprintf("%d:%s", p.at, p.id) }

// parsePosition reads the result of [position.String].
func parsePosition(cursor string, latest time.Time) (position, error) {
	digits, id, _ := strings.Cut(cursor, ":")
	at, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || at < 0 || at > latest.UnixMicro() || id == "" || retrytype.CheckIDs("after", id) != nil {
		return position{}, errs.Invalid(`"after" must be the value of "next" from the previous page`)
	}
	return position{at, retrytype.ID(id)}, nil
}

// A dated row is a payment or a refund.
type dated struct {
	position
	payment *payments.Payment
	refund  *payments.Refund
}

// timeIndex reads payments or refunds by their creation time.
type timeIndex struct {
	db      store.DB
	buyer   string // a caller, or a merchant's own ID for its customer; empty for all
	refunds bool   // read all refunds instead of payments
	batch   int    // the limit of each read
}

// errStop ends [timeIndex.newestFirst] early.
var errStop = errors.New("stop")

// newestFirst calls visit with batches of the rows created in [from, until), in Unix microseconds,
// newest first. Rows of the same instant are in order of ID. It continues after a position, unless
// that is zero, and ends without an error if visit returns errStop.
func (x timeIndex) newestFirst(ctx context.Context, from, until int64, after position, visit func([]dated) error) error {
	err := x.continueAfter(ctx, from, until, after, visit)
	if errors.Is(err, errStop) {
		return nil
	}
	return err
}

func (x timeIndex) continueAfter(ctx context.Context, from, until int64, after position, visit func([]dated) error) error {
	if after.id != "" && after.at < until {
		if after.at < from {
			return nil
		}
		if err := x.restOfInstant(ctx, after, visit); err != nil {
			return err
		}
		until = after.at
	}

	oldest, err := x.read(ctx, position{at: from})
	if err != nil {
		return err
	}
	return x.split(ctx, oldest, until, visit)
}

// split visits the rows from the first of oldest, which is the result of one read, up to until.
//
// An index can only be read from old to new. So if the read has not reached until, split halves the
// time range, and visits the newer half first. The newest rows take at most 64 reads to reach.
func (x timeIndex) split(ctx context.Context, oldest []dated, until int64, visit func([]dated) error) error {
	if len(oldest) < x.batch || oldest[len(oldest)-1].at >= until {
		rows := slices.DeleteFunc(oldest, func(r dated) bool { return r.at >= until })
		slices.SortStableFunc(rows, func(a, b dated) int { return cmp.Compare(b.at, a.at) })
		return visit(rows)
	}

	from := oldest[0].at
	middle := from + (until-from)/2
	if middle == from {
		return x.restOfInstant(ctx, position{at: from}, visit)
	}
	newer, err := x.read(ctx, position{at: middle})
	if err != nil {
		return err
	}
	if err := x.split(ctx, newer, until, visit); err != nil {
		return err
	}
	return x.split(ctx, oldest, middle, visit)
}

// restOfInstant visits the rows that follow after within its own microsecond.
func (x timeIndex) restOfInstant(ctx context.Context, after position, visit func([]dated) error) error {
	for {
		rows, err := x.read(ctx, after)
		if err != nil {
			return err
		}
		rows = slices.DeleteFunc(rows, func(r dated) bool { return r.at != after.at })
		if err := visit(rows); err != nil {
			return err
		}
		if len(rows) < x.batch {
			return nil
		}
		after = rows[len(rows)-1].position
	}
}

// read returns the oldest rows after a position, up to x.batch. Without an ID, the position precedes
// all rows of its instant.
func (x timeIndex) read(ctx context.Context, after position) ([]dated, error) {
	list := store.List{Index: "created", Limit: x.batch}
	list.After = []store.Value{store.N(after.at - 1)}
	if after.id != "" {
		list.After = []store.Value{store.N(after.at), store.S(after.id)}
	}

	var rows []dated
	if x.refunds {
		found, err := payments.RefundsTable.Rows(ctx, x.db, list)
		for _, r := range found {
			rows = append(rows, dated{position: position{r.CreatedAt.UnixMicro(), r.ID}, refund: r})
		}
		return rows, err
	}

	indexes := []string{"created"}
	if x.buyer != payments.AnyCaller {
		indexes = []string{"buyers", "shop_buyers"}
		list.Prefix = []store.Value{store.S(x.buyer)}
		list.After = slices.Concat(list.Prefix, list.After)
	}
	for _, index := range indexes {
		list.Index = index
		found, err := payments.PaymentsTable.Rows(ctx, x.db, list)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			rows = append(rows, dated{position: position{p.CreatedAt.UnixMicro(), p.ID}, payment: p})
		}
	}

	slices.SortFunc(rows, func(a, b dated) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.id, b.id)) })
	return rows[:min(len(rows), x.batch)], nil
}
