package dynamodb_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/dynamodb"
)

// openDescribed opens a table whose description has the JSON members that describe returns. The
// emulator has no global tables, and its tables are active immediately.
func openDescribed(t *testing.T, describe func() string) error {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"Table": {"KeySchema": [{"AttributeName": "pk"}, {"AttributeName": "sk"}], %s}}`, describe())
	}))
	defer server.Close()

	_, err := dynamodb.NewStrong(t.Context(), clientOf(server.URL), dynamodb.Config{Table: "claims"})
	return err
}

func TestNewStrong_RejectsEventualConsistency(t *testing.T) {
	t.Parallel()
	const replicas = `"Replicas": [{"RegionName": "eu-west-1"}]`

	for description, valid := range map[string]bool{
		`"Replicas": []`: true,
		replicas:         false,
		replicas + `, "MultiRegionConsistency": "EVENTUAL"`: false,
		replicas + `, "MultiRegionConsistency": "STRONG"`:   true,
		`"GlobalTableVersion": "2017.11.29"`:                false,
	} {
		err := openDescribed(t, func() string { return description })
		if valid && err != nil {
			t.Errorf("%s: %v", description, err)
		}
		if !valid && retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("%s: got %v, want CodeInvalid", description, err)
		}
	}
}

func TestNewStrong_WaitsWhileTableIsCreated(t *testing.T) {
	t.Parallel()
	var calls atomic.Int64
	err := openDescribed(t, func() string {
		if calls.Add(1) == 1 {
			return `"TableStatus": "CREATING"`
		}
		return `"TableStatus": "ACTIVE"`
	})
	if err != nil || calls.Load() < 2 {
		t.Errorf("got %v after %d descriptions, want success once the table is active", err, calls.Load())
	}
}
