package dynamodb_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/dynamodb"
)

// A shop keeps its orders in a table of its own. Order, event and answer land together, and who taps
// twice has ordered once.
func TestHandlersOwnItemsCommitWithItsAnswer(t *testing.T) {
	t.Parallel()
	client, orders := clientOf(testservice.DynamoDB(t)), tableName()
	_, err := client.CreateTable(t.Context(), &sdk.CreateTableInput{TableName: &orders, BillingMode: types.BillingModePayPerRequest,
		KeySchema:            []types.KeySchemaElement{{AttributeName: aws.String("order_id"), KeyType: types.KeyTypeHash}},
		AttributeDefinitions: []types.AttributeDefinition{{AttributeName: aws.String("order_id"), AttributeType: types.ScalarAttributeTypeS}}})
	if err != nil {
		t.Fatal(err)
	}
	db, err := dynamodb.New(t.Context(), client, dynamodb.Config{Table: tableName(), Tables: idempotency.Tables(), Migrate: true})
	if err != nil {
		t.Fatal(err)
	}
	keys, err := idempotency.New(db, idempotency.Config{Caller: func(*http.Request) (string, error) { return "u1", nil }})
	if err != nil {
		t.Fatal(err)
	}
	runs := 0
	handler := keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *dynamodb.Tx) error {
		runs++
		id := r.FormValue("id")
		tx.Add(types.TransactWriteItem{Put: &types.Put{TableName: &orders, ConditionExpression: aws.String("attribute_not_exists(order_id)"),
			Item: map[string]types.AttributeValue{"order_id": &types.AttributeValueMemberS{Value: id}}}})
		fmt.Fprint(w, "order ", id)
		return keys.Publish(r.Context(), tx, retryproof.Event{ID: id + ":PLACED", Group: "shop", Body: []byte("{}"), At: time.UnixMicro(1)})
	})
	post := func(key, id string) string {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/orders", strings.NewReader("id="+id))
		r.Header.Set("Idempotency-Key", key)
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		return fmt.Sprint(w.Code, " ", w.Body)
	}
	for range 2 {
		if got, want := post("K1", "o1"), "200 order o1"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if runs != 1 {
		t.Errorf("got %d runs, want 1", runs)
	}
	if got := post("K2", "o1"); strings.HasPrefix(got, "200") {
		t.Errorf("another key for the same order: got %q, want it refused by the order's condition", got)
	}
	if got, want := post("K2", "o1"), "200"; strings.HasPrefix(got, want) {
		t.Errorf("asked again: got %q, want no answer of a transaction that did not land", got)
	}
	events, err := outbox.In(db).Stats(t.Context())
	items, scanErr := client.Scan(t.Context(), &sdk.ScanInput{TableName: &orders, ConsistentRead: aws.Bool(true)})
	if err != nil || scanErr != nil || events.Waiting != 1 || items.Count != 1 {
		t.Errorf("got %d events and %d orders, errors %v and %v, want one each", events.Waiting, items.Count, err, scanErr)
	}
}

func TestConditionOfYoursThatFailsIsAConflictThatSaysWhich(t *testing.T) {
	t.Parallel()
	_, s := faulty(t, dynamodb.Config{})
	err := s.Transact(t.Context(), store.TxOptions{}, func(_ context.Context, tx *dynamodb.Tx) error {
		tx.Add(types.TransactWriteItem{ConditionCheck: &types.ConditionCheck{TableName: aws.String(tableOf(t, s)), ConditionExpression: aws.String("attribute_exists(pk)"),
			Key: map[string]types.AttributeValue{"pk": &types.AttributeValueMemberS{Value: "mine"}, "sk": &types.AttributeValueMemberB{Value: []byte("1")}}}})
		return add(t, s.Within(tx), 5)
	})
	var canceled *types.TransactionCanceledException
	if retryproof.CodeOf(err) != retryproof.CodeConflict || retryproof.OutcomeOf(err) != retryproof.NotDone || !errors.As(err, &canceled) {
		t.Fatalf("got %v, want a conflict with DynamoDB's reasons", err)
	}
	if got := len(canceled.CancellationReasons); got != 2 || sum(t, s) != 0 {
		t.Errorf("got %d reasons and the sum %d, want one for each action and nothing written", got, sum(t, s))
	}
}

func tableOf(t *testing.T, s *dynamodb.Store) string {
	t.Helper()
	steps, err := s.Tables(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimPrefix(steps[0].Object, "DynamoDB table ")
}

// An index that a new version declares has the rows that were there before.
func TestNewIndexIsFilled(t *testing.T) {
	t.Parallel()
	client, config := clientOf(testservice.DynamoDB(t)), dynamodb.Config{Table: tableName(), Migrate: true}
	before := store.NewTable("accounts", func(a *account, c *store.Columns) {
		store.Text(c, "name", &a.name)
		c.Key()
		c.Changes()
		c.Time("due_at", &a.due)
	})
	config.Tables = []*store.Schema{before.Schema}
	old, err := dynamodb.New(t.Context(), client, config)
	if err != nil {
		t.Fatal(err)
	}
	const n = 70 // more than a transaction holds with their conditions
	for from := 0; from < n; from += 35 {
		err := old.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
			for i := from; i < from+35; i++ {
				before.Put(tx, &account{name: fmt.Sprint(i), due: time.UnixMicro(int64(n - i))})
			}
			return nil
		}})
		if err != nil {
			t.Fatal(err)
		}
	}
	config.Tables, config.Migrate = []*store.Schema{accounts.Schema}, false
	if _, err := dynamodb.New(t.Context(), client, config); err == nil || !strings.Contains(err.Error(), "accounts.due") {
		t.Errorf("without Migrate: got %v, want it to name the index", err)
	}
	config.Migrate = true
	s, err := dynamodb.New(t.Context(), client, config)
	if err != nil {
		t.Fatal(err)
	}
	rows, err := accounts.Rows(t.Context(), s, store.List{Index: "due", Limit: 100})
	if err != nil || len(rows) != n || rows[0].name != "69" || rows[n-1].name != "0" {
		t.Errorf("got %d rows and error %v, want %d in the order of the index", len(rows), err, n)
	}
}
