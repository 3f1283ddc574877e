package dynamodb_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/dynamodb"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/dynamodb"
	"github.com/retryproof/retryproof/store/storetest"
)

func clientOf(endpoint string) *sdk.Client {
	return sdk.New(sdk.Options{
		Region:       "eu-central-1",
		BaseEndpoint: &endpoint,
		Credentials:  credentials.NewStaticCredentialsProvider("test", "test", ""),
	})
}

var (
	tables     = slices.Concat(storetest.Tables(), retryproof.Tables())
	tableNames atomic.Int64
)

func tableName() string { return fmt.Sprintf("suite_%x_%d", os.Getpid(), tableNames.Add(1)) }

func open(t *testing.T, endpoint, table string) storetest.Database {
	t.Helper()
	config := dynamodb.Config{Table: table, Tables: tables, Migrate: true, Partitions: 2}
	s, err := dynamodb.New(t.Context(), clientOf(endpoint), config)
	if err != nil {
		t.Fatal(err)
	}

	d := storetest.FromTransactor(s)
	d.Second = func(t *testing.T) storetest.Database { return open(t, endpoint, table) }
	d.Reopen = d.Second
	return d
}

func TestStore_Conformance(t *testing.T) {
	t.Parallel()
	t.Run("store=dynamodb", func(t *testing.T) {
		t.Parallel()
		endpoint := testservice.DynamoDB(t)
		storetest.Run(t, storetest.Traits{MaxRows: 33}, func(t *testing.T) storetest.Database {
			table := tableName()
			t.Cleanup(func() {
				_, _ = clientOf(endpoint).DeleteTable(context.Background(), &sdk.DeleteTableInput{TableName: &table})
			})
			return open(t, endpoint, table)
		})
	})
}
