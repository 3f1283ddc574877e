//go:build integration

package dynamodb_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/dynamodb"
)

func faultyApp(t *testing.T) (*faultProxy, *app) {
	t.Helper()
	x := &faultProxy{server: testservice.DynamoDB(t), faults: map[string][]fault{}, requests: map[string]int{}}
	server := httptest.NewServer(x)
	t.Cleanup(server.Close)
	return x, newApp(t, clientOf(server.URL), tableName(), retryproof.Config{})
}

// insert returns an action that fails if the item exists.
func insert(table, name string) types.TransactWriteItem {
	return types.TransactWriteItem{Put: &types.Put{
		TableName:           &table,
		Item:                appKey(name),
		ConditionExpression: aws.String("attribute_not_exists(pk)"),
	}}
}

func (a *app) put(name string) {
	_, err := a.sdk.PutItem(a.t.Context(), &sdk.PutItemInput{TableName: &a.table, Item: appKey(name)})
	check(a.t, err)
}

func rejecting(body string) fault {
	return func(w http.ResponseWriter, _ func([]byte) []byte, _ []byte) {
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprint(w, body)
	}
}

var denied = rejecting(`{"__type": "AccessDeniedException", "Message": "User: arn:aws:iam::1:user/shop ` +
	`is not authorized to perform: dynamodb:PutItem on resource: arn:aws:dynamodb:eu-central-1:1:table/orders"}`)

func TestKeysTx_DoesNotRetryPermanentErrors(t *testing.T) {
	t.Parallel()
	x, a := faultyApp(t)
	a.put("taken")
	var tooMany []types.TransactWriteItem
	for i := range 100 {
		tooMany = append(tooMany, insert(a.table, fmt.Sprint(i)))
	}

	for _, c := range []struct {
		actions []types.TransactWriteItem
		size    int
		fault   fault
		code    retrytype.Code
		logged  string
	}{
		{actions: []types.TransactWriteItem{insert(a.table, "taken")}, code: retrytype.CodeStateChanged},
		{actions: []types.TransactWriteItem{insert("absent", "1")}, code: retrytype.CodeMisconfigured, logged: "Tx.Add"},
		{actions: tooMany, code: retrytype.CodePermanent, logged: "limit is 100"},
		{size: 450 << 10, code: retrytype.CodePermanent, logged: "limit is 409600"},
		{fault: denied, code: retrytype.CodeMisconfigured, logged: "allow dynamodb:PutItem"},
		{fault: failing(400, "ValidationException"), code: retrytype.CodePermanent, logged: "ValidationException"},
	} {
		runs := 0
		w := a.post("K1", func(tx *dynamodb.Tx) string {
			runs++
			x.next("TransactWriteItems", c.fault)
			tx.Add(c.actions...)
			return strings.Repeat("x", c.size)
		})

		problem, _ := idempotency.ParseProblem(w.Body.Bytes())
		if problem.Code != c.code || problem.RetryAfter != 0 || runs != 1 {
			t.Errorf("%q: got %+v after %d runs, want %s after one", c.logged, problem, runs, c.code)
		}
		wantText(t, a.log.String(), c.logged)
	}
	equal(t, "the key afterwards", a.respond("K1", "free"), "free")
}

func TestAddOptimistic_RunsAgain(t *testing.T) {
	t.Parallel()
	_, a := faultyApp(t)
	a.put("version 1")

	runs := 0
	w := a.post("K1", func(tx *dynamodb.Tx) string {
		runs++
		version := fmt.Sprint("version ", runs)
		tx.AddOptimistic(insert(a.table, version))
		return version
	})
	equal(t, "response", w.Body.String(), "version 2")
}

func TestAdd_ReplaysTheDuplicateThatBrokeItsCondition(t *testing.T) {
	t.Parallel()
	x, a := faultyApp(t)
	other := newApp(t, a.sdk, a.table, retryproof.Config{})
	partly := rejecting(`{"__type": "TransactionCanceledException",
		"CancellationReasons": [{"Code": "None"}, {"Code": "ConditionalCheckFailed"}]}`)

	for key, reasons := range map[string]fault{"all-reasons": nil, "one-reason": partly} {
		w := a.post(key, func(tx *dynamodb.Tx) string {
			other.post(key, func(tx *dynamodb.Tx) string {
				tx.Add(insert(a.table, key))
				return "winner"
			})
			x.next("TransactWriteItems", reasons)
			tx.Add(insert(a.table, key))
			return "loser"
		})
		equal(t, key, w.Body.String(), "winner")
	}
}

func TestDo_ReportsPermanentErrors(t *testing.T) {
	t.Parallel()
	x, a := faultyApp(t)
	a.put("taken")
	runs := 0
	r := a.define(operation{
		Prepare: func(_ context.Context, tx *dynamodb.Tx, in string) error {
			runs++
			tx.Add(insert(a.table, "free"), insert(a.table, in))
			return nil
		},
		Abort: func(context.Context, *dynamodb.Tx, string, *retryproof.Failure) error { return nil },
	})

	_, err := r.Do(t.Context(), scope("K1"), "taken")
	if failed, ok := errors.AsType[*dynamodb.ConditionError](err); !ok || failed.Index != 1 {
		t.Errorf("got %v, want a ConditionError for the second action", err)
	}
	equal(t, "code", retrytype.CodeOf(err), retrytype.CodeStateChanged)
	equal(t, "runs", runs, 1)

	x.next("TransactWriteItems", times(50, denied)...)
	_, err = r.Do(t.Context(), scope("K2"), "other")
	equal(t, "code without a grant", retrytype.CodeOf(err), retrytype.CodeMisconfigured)
}

func TestEnsure_ReportsAFailedConditionOrTheResult(t *testing.T) {
	t.Parallel()
	_, web := faultyApp(t)
	web.put("taken")
	op := operation{
		Prepare: func(_ context.Context, tx *dynamodb.Tx, in string) error {
			tx.Add(insert(web.table, in))
			return nil
		},
		Abort: func(context.Context, *dynamodb.Tx, string, *retryproof.Failure) error { return nil },
	}
	r := web.define(op)

	_, err := r.Ensure(t.Context(), scope("K1"), "taken")
	equal(t, "code", retrytype.CodeOf(err), retrytype.CodeStateChanged)
	equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.NotDone)

	worker := newApp(t, web.sdk, web.table, retryproof.Config{})
	worker.define(op)
	var run sync.WaitGroup
	t.Cleanup(run.Wait)
	run.Go(func() { _ = worker.Run(t.Context()) })

	result, err := r.Ensure(t.Context(), scope("K1"), "free")
	check(t, err)
	equal(t, "result", result, "free")
}

func TestSubscribe_BlamesAFailedConditionOnItsMessage(t *testing.T) {
	t.Parallel()
	metered(t, true, func(t *testing.T, a *app, _ *meter) {
		t.Helper()
		a.put("taken")
		check(t, a.Subscribe("billing", func(_ context.Context, tx *dynamodb.Tx, m retryproof.Message) error {
			tx.Add(insert(a.table, string(m.Body)))
			return nil
		}, retryproof.SubscriptionConfig{MaxAttempts: 2}))
		for _, body := range []string{"before", "taken", "after"} {
			a.publish(body)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		check(t, a.Run(ctx))
		equal(t, "dead letters", len(a.items("inbox_dead_letters#")), 1)
		equal(t, "items", len(a.items("application")), 3)
	})
}
