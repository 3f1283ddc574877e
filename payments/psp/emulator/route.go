package emulator

import (
	"math"
	"net/http"
	"net/url"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"
)

// route is an API endpoint. Its parse function validates the parameters. Then either read builds
// the response to a GET, or execute records the changes and response of a POST; exactly one of the
// two is set. All three run with Core.mu held.
type route struct {
	operation Operation
	id        string
	parse     func(*Core, *call) (*form, *failure)
	read      func(*Core, *call, time.Time) ([]byte, *failure)
	execute   func(*Core, *call, *writeRecord, time.Time) *failure
}

var (
	createParams = []string{
		"amount", "currency", "payment_method", "confirm", "metadata", "description", "expand", "payment_method_types",
		"automatic_payment_methods", "off_session", "error_on_requires_action", "return_url", "receipt_email",
		"statement_descriptor_suffix", "use_stripe_sdk", "customer",
	}
	confirmParams = []string{
		"payment_method", "expand", "off_session", "error_on_requires_action", "return_url", "receipt_email", "use_stripe_sdk",
	}
	refundParams = []string{"payment_intent", "charge", "amount", "reason", "metadata", "expand"}
	listParams   = []string{"limit", "starting_after", "ending_before", "created", "expand"}
	searchParams = []string{"query", "limit", "page", "expand"}

	refundListParams = append([]string{"payment_intent", "charge"}, listParams...)
)

// routes lists the endpoints. The first match wins, and "*" matches an object ID.
var routes = []struct {
	method, path string
	route        route
}{
	{http.MethodPost, "payment_intents", route{
		operation: OperationCharge,
		parse:     parseCreate,
		execute:   executeCreate,
	}},
	{http.MethodGet, "payment_intents", route{
		operation: OperationRetrieve,
		parse:     parseOnly(listParams),
		read:      listIntents,
	}},
	{http.MethodGet, "payment_intents/search", route{
		operation: OperationSearch,
		parse:     parseOnly(searchParams),
		read:      searchIntents,
	}},
	{http.MethodGet, "payment_intents/*", route{
		operation: OperationRetrieve,
		parse:     parseOnly([]string{"expand"}),
		read:      readIntent,
	}},
	{http.MethodPost, "payment_intents/*/confirm", route{
		operation: OperationCharge,
		parse:     parseConfirm,
		execute:   executeConfirm,
	}},
	{http.MethodPost, "payment_intents/*/cancel", route{
		operation: OperationCancel,
		parse:     parseCancel,
		execute:   executeCancel,
	}},
	{http.MethodGet, "account", route{
		operation: OperationRetrieve,
		parse:     parseOnly(nil),
		read:      readAccount,
	}},
	{http.MethodGet, "disputes", route{
		operation: OperationRetrieve,
		parse:     parseOnly(listParams),
		read:      listDisputes,
	}},
	{http.MethodPost, "refunds", route{
		operation: OperationRefund,
		parse:     parseRefund,
		execute:   executeRefund,
	}},
	{http.MethodGet, "refunds", route{
		operation: OperationRetrieve,
		parse:     parseOnly(refundListParams),
		read:      listRefunds,
	}},
	{http.MethodGet, "refunds/*", route{
		operation: OperationRetrieve,
		parse:     parseOnly(nil),
		read:      readRefund,
	}},
}

func findRoute(r Request) (route, *failure) {
	path, ok := strings.CutPrefix(r.Path, "/v1/")
	segments := strings.Split(path, "/")
	if !ok || slices.Contains(segments, "") {
		return route{}, unknownRoute(r)
	}

	for _, known := range routes {
		pattern := strings.Split(known.path, "/")
		if known.method != r.Method || len(pattern) != len(segments) {
			continue
		}
		found, matches := known.route, true
		for i, p := range pattern {
			if p != "*" {
				matches = matches && p == segments[i]
				continue
			}
			id, err := url.PathUnescape(segments[i])
			found.id, matches = id, matches && err == nil
		}
		if matches {
			return found, nil
		}
	}
	return route{}, unknownRoute(r)
}

func unknownRoute(r Request) *failure {
	return &failure{404, errorJSON{
		Type:    "invalid_request_error",
		Message: "Unrecognized request URL (" + strconv.QuoteToASCII(r.Method+" "+r.Path) + "): not supported by the emulator.",
	}}
}

func parseOnly(allowed []string) func(*Core, *call) (*form, *failure) {
	return func(_ *Core, k *call) (*form, *failure) { return parseForm(k.Form, allowed...) }
}

func readIntent(c *Core, k *call, now time.Time) ([]byte, *failure) {
	i := c.intents[k.route.id]
	if i == nil {
		return nil, missing("payment_intent", k.route.id, "intent")
	}
	return encode(i.render(now, k.form.wantsCharge())), nil
}

// createdFilter returns a predicate for the request's "created" parameters. It compares whole
// seconds, as Stripe does.
func (f *form) createdFilter() func(time.Time) bool {
	first, last := int64(math.MinInt64), int64(math.MaxInt64)
	for _, op := range []string{"", "gt", "gte", "lt", "lte"} {
		bound, err := strconv.ParseInt(f.created[op], 10, 64)
		switch {
		case err != nil: // not given; parseForm has checked the others
		case op == "gt":
			first = max(first, min(bound, math.MaxInt64-1)+1)
		case op == "gte":
			first = max(first, bound)
		case op == "lt":
			last = min(last, max(bound, math.MinInt64+1)-1)
		case op == "lte":
			last = min(last, bound)
		default:
			first, last = max(first, bound), min(last, bound)
		}
	}
	return func(at time.Time) bool { return first <= at.Unix() && at.Unix() <= last }
}

func listIntents(c *Core, k *call, now time.Time) ([]byte, *failure) {
	created := k.form.createdFilter()
	return listing{
		kind:       "payment_intent",
		all:        c.intentOrder,
		candidates: c.intentOrder,
		matches:    func(id string) bool { return created(c.intents[id].Created) },
		render:     func(id string) any { return c.intents[id].render(now, k.form.wantsCharge()) },
	}.page(k)
}

// listing is the input of a list endpoint. all holds every object of one kind, and candidates is
// the subset to consider, such as one payment's refunds. The endpoint returns the candidates for
// which matches is true. Both slices are sorted oldest first.
type listing struct {
	kind            string
	all, candidates []numbered
	matches         func(id string) bool
	render          func(id string) any
}

// page renders one page of the list, newest first. The cursor may be any object in l.all, including
// one that the filters exclude. It reads only as far as the page needs, because the payment service
// polls these lists continuously.
func (l listing) page(k *call) ([]byte, *failure) {
	limit, fail := k.form.limit()
	if fail != nil {
		return nil, fail
	}
	after, before := k.form.values["starting_after"], k.form.values["ending_before"]
	if after != "" && before != "" {
		return nil, invalid("", "ending_before", "Provide starting_after or ending_before, not both.")
	}

	rest := slices.Backward(l.candidates)
	switch at, found := l.position(after + before); {
	case after != "" && !found:
		return nil, missing(l.kind, after, "starting_after")
	case before != "" && !found:
		return nil, missing(l.kind, before, "ending_before")
	case after != "":
		rest = slices.Backward(l.candidates[:at])
	case before != "":
		rest = slices.All(l.candidates[at:])
	}

	out := listJSON{Object: "list", Data: []any{}, URL: k.Path}
	for _, n := range rest {
		if n.id == before || !l.matches(n.id) {
			continue
		}
		if out.HasMore = len(out.Data) == limit; out.HasMore {
			break
		}
		out.Data = append(out.Data, l.render(n.id))
	}
	if before != "" {
		slices.Reverse(out.Data)
	}
	return encode(out), nil
}

// position returns the index in l.candidates at which the object id, a page cursor, is or would be.
// found is false if no such object exists in l.all.
func (l listing) position(id string) (at int, found bool) {
	for i := len(l.all) - 1; i >= 0 && id != ""; i-- {
		if l.all[i].id == id {
			return sort.Search(len(l.candidates), func(c int) bool { return l.candidates[c].seq >= l.all[i].seq }), true
		}
	}
	return 0, false
}

func searchIntents(c *Core, k *call, now time.Time) ([]byte, *failure) {
	clauses, err := parseQuery(k.form.values["query"])
	if err != nil {
		return nil, invalid("", "query", "Invalid search query: "+err.Error()+".")
	}

	limit, fail := k.form.limit()
	if fail != nil {
		return nil, fail
	}

	below := int64(-1) // the page token is the sequence number of the previous page's last result
	if token, given := k.form.values["page"]; given {
		n, err := strconv.ParseInt(token, 10, 64)
		if err != nil || n < 0 {
			return nil, invalid("", "page", "Invalid page. Use next_page from a previous search.")
		}
		below = n
	}

	candidates := c.intentOrder
	for _, cl := range clauses {
		if cl.metadata && cl.field == referenceKey && cl.value != "" {
			candidates = c.byReference[cl.value]
		}
	}

	out := listJSON{Object: "search_result", Data: []any{}, URL: k.Path}
	for at := len(candidates) - 1; at >= 0; at-- {
		number, i := candidates[at].seq, c.intents[candidates[at].id]
		if (below >= 0 && number >= below) || i.Created.Add(c.cfg.SearchLag).After(now) || !i.matches(clauses, now) {
			continue
		}
		if len(out.Data) == limit {
			out.HasMore = true
			break
		}
		out.Data = append(out.Data, i.render(now, k.form.wantsCharge()))
		token := strconv.FormatInt(number, 10)
		out.NextPage = &token
	}
	if !out.HasMore {
		out.NextPage = nil
	}
	return encode(out), nil
}

func (i *intent) matches(clauses []clause, now time.Time) bool {
	for _, c := range clauses {
		got := i.status(now)
		if c.metadata {
			got = i.Metadata[c.field]
		}
		if got != c.value {
			return false
		}
	}
	return true
}
