//go:build integration

package dynamodb_test

import (
	"bytes"
	"encoding/json"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/dynamodb"
)

// faultProxy is an HTTP proxy that injects failures that the emulator never produces.
type faultProxy struct {
	server string
	mu     sync.Mutex
	// Queued faults and request counts, by API operation.
	faults   map[string][]fault
	requests map[string]int
}

// fault handles one request. It may call forward to get the emulator's response.
type fault func(w http.ResponseWriter, forward func(body []byte) []byte, body []byte)

func (x *faultProxy) next(operation string, faults ...fault) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.faults[operation], x.requests[operation] = faults, 0
}

func (x *faultProxy) count(operation string) int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.requests[operation]
}

func (x *faultProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	_, operation, _ := strings.Cut(r.Header.Get("X-Amz-Target"), ".")
	forward := func(body []byte) []byte {
		out, _ := http.NewRequestWithContext(r.Context(), http.MethodPost, x.server, bytes.NewReader(body))
		out.Header = r.Header.Clone()
		got, err := http.DefaultClient.Do(out)
		if err != nil {
			return nil
		}
		defer func() { _ = got.Body.Close() }()
		response, _ := io.ReadAll(got.Body)
		if got.StatusCode != http.StatusOK {
			w.WriteHeader(got.StatusCode)
		}
		return response
	}
	x.mu.Lock()
	x.requests[operation]++
	var f fault
	if faults := x.faults[operation]; len(faults) > 0 {
		f, x.faults[operation] = faults[0], faults[1:]
	}
	x.mu.Unlock()
	if f == nil {
		_, _ = w.Write(forward(body))
		return
	}
	f(w, forward, body)
}

func loseRequest(w http.ResponseWriter, _ func([]byte) []byte, _ []byte) { hangUp(w) }

func hangUp(w http.ResponseWriter) {
	if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
		_ = conn.Close()
	}
}

// loseResponse applies the request and drops the response.
func loseResponse(w http.ResponseWriter, forward func([]byte) []byte, body []byte) {
	forward(body)
	panic(http.ErrAbortHandler)
}

func failing(status int, kind string) fault {
	return func(w http.ResponseWriter, _ func([]byte) []byte, _ []byte) {
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(map[string]string{"__type": "com.amazonaws.dynamodb.v20120810#" + kind})
	}
}

// canceled rejects a transaction with the given reason for its first action.
func canceled(code string) fault {
	return func(w http.ResponseWriter, _ func([]byte) []byte, _ []byte) {
		w.WriteHeader(http.StatusBadRequest)
		_ = json.NewEncoder(w).Encode(map[string]any{"__type": "com.amazonaws.dynamodb.v20120810#TransactionCanceledException",
			"CancellationReasons": []map[string]string{{"Code": code}}})
	}
}

func times(n int, f fault) []fault {
	out := make([]fault, n)
	for i := range out {
		out[i] = f
	}
	return out
}

type account struct {
	name string
	note []byte
	due  time.Time
}

var accounts = store.NewTable("accounts", func(a *account, c *store.Columns) {
	store.Text(c, "name", &a.name)
	c.Key()
	c.Changes()
	c.Bytes("note", &a.note)
	c.Time("due_at", &a.due)
}, store.Index{Name: "due", By: []string{"due_at"}})

type total struct {
	name string
	n    int64
}

var totals = store.NewTable("totals", func(a *total, c *store.Columns) {
	store.Text(c, "name", &a.name)
	c.Key()
	c.Sums()
	store.Int(c, "n", &a.n)
})

func faulty(t *testing.T, config dynamodb.Config) (*faultProxy, *dynamodb.Store) {
	t.Helper()
	x := &faultProxy{server: testservice.DynamoDB(t), faults: map[string][]fault{}, requests: map[string]int{}}
	server := httptest.NewServer(x)
	t.Cleanup(server.Close)
	config.Table, config.Tables, config.Migrate = tableName(), []*store.Schema{accounts.Schema, totals.Schema}, true
	s, err := dynamodb.New(t.Context(), clientOf(server.URL), config)
	if err != nil {
		t.Fatal(err)
	}
	return x, s
}

func add(t *testing.T, db store.DB, n int64) error {
	t.Helper()
	return db.Update(t.Context(), store.Op{Now: time.UnixMicro(1), Decide: func(tx *store.Tx) error {
		totals.Add(tx, &total{"m1", n})
		return nil
	}})
}

func putAccounts(t *testing.T, db store.DB, all ...*account) error {
	t.Helper()
	return db.Update(t.Context(), store.Op{Now: time.UnixMicro(1), Decide: func(tx *store.Tx) error {
		for _, a := range all {
			accounts.Put(tx, a)
		}
		return nil
	}})
}

func sum(t *testing.T, db store.DB) int64 {
	t.Helper()
	got, err := totals.Find(t.Context(), db, store.S("m1"))
	if err != nil {
		t.Fatal(err)
	}
	if got == nil {
		return 0
	}
	return got.n
}

const write = "TransactWriteItems"

func TestUpdate_LostResponseAppliesOnce(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	for i, f := range []fault{loseResponse, loseRequest, failing(http.StatusInternalServerError, "InternalServerError")} {
		x.next(write, f, f)
		if err := add(t, s, 5); err != nil {
			t.Errorf("case %d: got %v, want the retry to succeed", i, err)
		}
		if got, want := sum(t, s), int64(5*(i+1)); got != want {
			t.Errorf("case %d: got the sum %d, want %d", i, got, want)
		}
	}
}

func TestUpdate_UnacknowledgedAttemptIsUnknown(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	for _, c := range []struct {
		name   string
		faults []fault
	}{
		{"every response lost", times(20, loseResponse)},
		{"only the last response lost", append(times(5, failing(http.StatusBadRequest, "ThrottlingException")), loseResponse)},
		{"failed condition after a lost response", []fault{loseRequest, canceled("ConditionalCheckFailed")}},
		{"conflict after a lost response", []fault{loseRequest, canceled("TransactionConflict")}},
		{"first attempt in progress", times(20, failing(http.StatusBadRequest, "TransactionInProgressException"))},
	} {
		x.next(write, c.faults...)
		if err := add(t, s, 1); retrytype.OutcomeOf(err) != retrytype.Unknown || err == nil {
			t.Errorf("%s: got %v (%v), want Unknown", c.name, err, retrytype.OutcomeOf(err))
		}
	}
}

func TestUpdate_RetriesConflictsAndThrottling(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{ConflictTimeout: 300 * time.Millisecond})
	for i, f := range []fault{
		canceled("TransactionConflict"),
		canceled("ThrottlingError"),
		canceled("ProvisionedThroughputExceeded"),
		failing(http.StatusBadRequest, "ThrottlingException"),
	} {
		x.next(write, f, f)
		if err := add(t, s, 1); err != nil || sum(t, s) != int64(i+1) {
			t.Errorf("case %d: got error %v and the sum %d, want none and %d", i, err, sum(t, s), i+1)
		}
	}
	x.next(write, times(1000, canceled("TransactionConflict"))...)
	err := add(t, s, 1)
	if retrytype.CodeOf(err) != retrytype.CodeConflict || retrytype.OutcomeOf(err) != retrytype.NotDone {
		t.Errorf("got %v, want NotDone with CodeConflict", err)
	}
}

func TestUpdate_ValidationErrorIsInvalid(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	for _, f := range []fault{
		canceled("ValidationError"),
		canceled("ItemCollectionSizeLimitExceeded"),
		failing(http.StatusBadRequest, "ValidationException"),
	} {
		x.next(write, times(9, f)...)
		if err := add(t, s, 1); retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("got %v, want NotDone with CodeInvalid", err)
		}
	}
}

func TestUpdate_ChecksLimitsBeforeSending(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	var many, large []*account
	for i := range 60 { // each has an entry in the index
		many = append(many, &account{name: string(rune('a' + i)), due: time.UnixMicro(1)})
	}
	for i := range 11 {
		large = append(large, &account{name: string(rune('a' + i)), note: make([]byte, 390<<10)})
	}
	for _, c := range []struct {
		name string
		rows []*account
		code retrytype.Code
	}{
		{"more than 100 items", many, retrytype.CodeTooLarge}, {"more than 4 MB", large, retrytype.CodeTooLarge},
		{"a row of more than 400 KB", []*account{{name: "a", note: make([]byte, 400<<10)}}, retrytype.CodeTooLarge},
	} {
		x.next(write)
		err := putAccounts(t, s, c.rows...)
		if retrytype.CodeOf(err) != c.code || retrytype.OutcomeOf(err) != retrytype.NotDone || x.count(write) != 0 {
			t.Errorf("%s: got %v and %d requests, want %s and none", c.name, err, x.count(write), c.code)
		}
	}
	if err := store.InParts(many, func(part []*account) error { return putAccounts(t, s, part...) }); err != nil {
		t.Errorf("in parts: got error %v, want none", err)
	}
	if rows, err := accounts.Rows(t.Context(), s, store.List{Index: "due", Limit: 100}); len(rows) != len(many) {
		t.Errorf("got %d rows and error %v, want %d", len(rows), err, len(many))
	}
}

func TestList_RetriesUnprocessedKeys(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	err := putAccounts(t, s,
		&account{name: "a", due: time.UnixMicro(1)},
		&account{name: "b", due: time.UnixMicro(2)},
		&account{name: "c", due: time.UnixMicro(3)},
	)
	if err != nil {
		t.Fatal(err)
	}
	one := func(w http.ResponseWriter, forward func([]byte) []byte, body []byte) {
		var requests, response struct {
			RequestItems, UnprocessedKeys map[string]struct {
				Keys           []any
				ConsistentRead bool
			}
			Responses map[string]any
		}
		_ = json.Unmarshal(body, &requests)
		rest := map[string]any{}
		for table, keys := range requests.RequestItems {
			rest[table] = map[string]any{"Keys": keys.Keys[1:]}
			keys.Keys = keys.Keys[:1]
			requests.RequestItems[table] = keys
		}
		body, _ = json.Marshal(map[string]any{"RequestItems": requests.RequestItems})
		_ = json.Unmarshal(forward(body), &response)
		_ = json.NewEncoder(w).Encode(map[string]any{"Responses": response.Responses, "UnprocessedKeys": rest})
	}
	x.next("BatchGetItem", one, one)
	rows, err := accounts.Rows(t.Context(), s, store.List{Index: "due", Limit: 9})
	got := ""
	for _, a := range rows {
		got += a.name
	}
	if got != "abc" || err != nil || x.count("BatchGetItem") != 3 {
		t.Errorf("got %q, error %v and %d requests, want abc in 3", got, err, x.count("BatchGetItem"))
	}
}

func TestRead_NonIntegerFails(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	x.next("GetItem", func(w http.ResponseWriter, _ func([]byte) []byte, _ []byte) {
		_, _ = io.WriteString(w, `{"Item":{"name":{"S":"a"},"due_at":{"N":"1.5"}}}`)
	})

	if got, err := accounts.Find(t.Context(), s, store.S("a")); retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Errorf("got %v, %v, want CodePermanent", got, err)
	}
}

// When one shard is full, the total of all shards determines whether the sum overflows.
func TestAdd_RebalancesFullShards(t *testing.T) {
	t.Parallel()
	_, s := faulty(t, dynamodb.Config{Partitions: 3})
	want := int64(0)
	for _, n := range []int64{math.MaxInt64 / 2, math.MaxInt64 / 2, 1, -5, 5, math.MinInt64, math.MinInt64 + 1, 7} {
		if err := add(t, s, n); err != nil {
			t.Fatalf("adding %d to %d: %v", n, want, err)
		}
		if want += n; sum(t, s) != want {
			t.Errorf("got %d, want %d", sum(t, s), want)
		}
	}
	for _, n := range []int64{math.MinInt64, -9} { // The sum is now close to MinInt64.
		if err := add(t, s, n); retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("adding %d to %d: got %v, want CodeInvalid", n, want, err)
		}
	}
}

// A query can return both index entries of a row that is updated concurrently.
func TestList_ReturnsMovedRowOnce(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{Partitions: 1})
	if err := putAccounts(t, s, &account{name: "a", due: time.UnixMicro(1)}, &account{name: "b", due: time.UnixMicro(2)}); err != nil {
		t.Fatal(err)
	}
	x.next("Query", func(w http.ResponseWriter, forward func([]byte) []byte, body []byte) {
		var before, after struct{ Items []any }
		_ = json.Unmarshal(forward(body), &before)
		if err := putAccounts(t, s, &account{name: "a", due: time.UnixMicro(3)}); err != nil {
			t.Error(err)
		}
		_ = json.Unmarshal(forward(body), &after)
		_ = json.NewEncoder(w).Encode(map[string]any{"Items": append(before.Items[:1], after.Items...)})
	})
	x.next("BatchGetItem", func(w http.ResponseWriter, forward func([]byte) []byte, body []byte) {
		if got := bytes.Count(body, []byte(`"pk"`)); got != 2 {
			t.Errorf("got %d keys, want 2 without duplicates", got)
		}
		_, _ = w.Write(forward(body))
	})
	rows, err := accounts.Rows(t.Context(), s, store.List{Index: "due", Limit: 9})
	got := ""
	for _, a := range rows {
		got += a.name
	}
	if got != "ba" || err != nil {
		t.Errorf("got %q and error %v, want ba", got, err)
	}
}

// DynamoDB rejects unused expression attribute values.
func TestAdd_SendsNoUnusedValues(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	for _, n := range []int64{5, -5} {
		x.next(write, func(w http.ResponseWriter, forward func([]byte) []byte, body []byte) {
			for _, m := range regexp.MustCompile(`"(:\d)":`).FindAllSubmatch(body, -1) {
				if !bytes.Contains(body, append([]byte(" "), m[1]...)) {
					t.Errorf("adding %d: got %s, want %s used", n, body, m[1])
				}
			}
			_, _ = w.Write(forward(body))
		})
		if err := add(t, s, n); err != nil {
			t.Error(err)
		}
	}
}

func TestList_OfOneKeyQueriesOnePartitionWithoutTheOmittedColumn(t *testing.T) {
	t.Parallel()
	x, s := faulty(t, dynamodb.Config{})
	due := time.UnixMicro(7).UTC()
	check(t, putAccounts(t, s, &account{"ann", []byte("large"), due}, &account{"anna", []byte("other"), due}))

	before := x.count("Query")
	rows, err := accounts.Rows(t.Context(), s, store.List{Prefix: []store.Value{store.S("ann")}, Omit: "note", Limit: 2})
	check(t, err)
	equal(t, "queries", x.count("Query")-before, 1)
	if len(rows) != 1 || rows[0].name != "ann" || rows[0].note != nil || !rows[0].due.Equal(due) {
		t.Errorf("got %+v, want only ann, with her due time and without her note", rows)
	}
}
