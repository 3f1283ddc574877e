package httpapi

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/internal/seal"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// maxListed is the default and the maximum page size of GET /payments.
const maxListed = 100

// paymentList is the response of GET /payments.
type paymentList struct {
	Payments   []currentPayment `json:"payments"`
	NextCursor string           `json:"next_cursor,omitempty"`
}

// listCursor is the position of the last payment on a page of GET /payments. The ID alone is not
// enough, because a payment that never reached the processor may be deleted before the next page is
// read. The cursor is encrypted, because it names the buyer.
type listCursor struct {
	Caller    string       `json:"c"`
	CreatedAt int64        `json:"t"` // the payment's creation time, in Unix microseconds
	ID        retrytype.ID `json:"i"`
}

// cursorReference is the associated data with which the page cursors of GET /payments are
// encrypted. The request copies stored at the processor use the same encryption key, and the
// different associated data keeps one from being decrypted as the other.
const cursorReference = "cursor"

type listQuery struct {
	order string
	limit int
	after listCursor
}

// listPayments serves GET /payments.
func (s *Server) listPayments(r *http.Request) (any, error) {
	who, err := s.authenticate(r)
	if err != nil {
		return nil, err
	}
	if who.operator != "" {
		return nil, retrytype.Reject(retrytype.CodeForbidden, "this endpoint is for buyers and merchants; operators search in the console", nil)
	}

	// Cursors are encrypted with this key, because they name a buyer.
	key, err := s.keyring.Key(r.Context())
	if err != nil {
		return nil, err
	}
	query, err := parseListQuery(r.URL.RawQuery, key)
	if err != nil {
		return nil, err
	}
	if query.order != "" && who.merchant == "" {
		return nil, errs.Invalid("filtering by order_id requires a merchant's bearer token")
	}

	rows, err := payments.PaymentsTable.Rows(r.Context(), s.deps.DB, query.list(who))
	if err != nil {
		return nil, err
	}

	body := paymentList{Payments: []currentPayment{}}

	// The scan reads one extra row, which shows that another page follows.
	if len(rows) > query.limit {
		rows = rows[:query.limit]
		last := rows[len(rows)-1]
		cursor := listCursor{Caller: last.Caller, CreatedAt: last.CreatedAt.UnixMicro(), ID: last.ID}
		body.NextCursor = key.Seal(conv.JSON(cursor), cursorReference)
	}
	for _, p := range rows {
		current := currentOf(*p)
		current.ClientSecret = ""
		body.Payments = append(body.Payments, current)
	}
	return body, nil
}

// list returns the index scan for one page of GET /payments. It asks for one extra row, which shows
// whether another page follows. The scan is restricted to the authenticated client, so no cursor
// can reach another client's payments.
func (q listQuery) list(who principal) store.List {
	list := store.List{Limit: q.limit + 1}
	position := []store.Value{store.N(q.after.CreatedAt), store.S(q.after.ID)}
	switch {
	case q.order != "":
		list.Index, list.Prefix = "orders", []store.Value{store.S(q.order), store.S(who.merchant)}

		// In this index, the caller comes before the creation time.
		position = slices.Insert(position, 0, store.S(q.after.Caller))
	case who.merchant != "":
		list.Index, list.Prefix = "merchants", []store.Value{store.S(who.merchant)}
	default:
		list.Index, list.Prefix = "buyers", []store.Value{store.S(who.buyer)}
	}

	if q.after.ID != "" {
		list.After = slices.Concat(list.Prefix, position)
	}
	return list
}

// parseListQuery parses the query string of GET /payments. It rejects unknown parameters, because
// ignoring a misspelled order_id would return the payments of other orders.
func parseListQuery(raw string, key *seal.Key) (listQuery, error) {
	query := listQuery{limit: maxListed}
	values, err := url.ParseQuery(raw)
	if err != nil {
		return query, errs.Invalid("the query string is malformed")
	}

	for _, name := range slices.Sorted(maps.Keys(values)) {
		value := values.Get(name)
		switch {
		case len(values[name]) > 1:
			err = errs.Invalid("each query parameter may appear only once")
		case name == "order_id":
			query.order, err = value, checkField(name, value)
		case name == "limit":
			query.limit, err = strconv.Atoi(value)
			if err != nil || query.limit < 1 || query.limit > maxListed {
				err = errs.Invalid("limit must be from 1 to " + strconv.Itoa(maxListed))
			}
		case name == "cursor":
			if json.Unmarshal(key.Open(value, cursorReference), &query.after) != nil {
				err = errs.Invalid("cursor must be the next_cursor of an earlier page")
			}
		default:
			err = errs.Invalid("GET /payments accepts only order_id, limit and cursor")
		}
		if err != nil {
			return query, err
		}
	}
	return query, retrytype.CheckText("order_id", query.order)
}
