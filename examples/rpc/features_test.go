package rpc_test

import (
	"context"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	retryconnect "github.com/retryproof/retryproof/contrib/connect"
	retryconnect2 "github.com/retryproof/retryproof/contrib/connect2"
	retrygrpc "github.com/retryproof/retryproof/contrib/grpc"
	"github.com/retryproof/retryproof/examples/rpc/shop"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

func TestInterceptor_RequiresTheTableOfKeys(t *testing.T) {
	t.Parallel()
	features := []store.Feature{store.FeatureOutbox}
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: t.TempDir() + "/shop.db", Features: features, Migrate: true})
	check(t, err)
	t.Cleanup(func() { check(t, db.Close()) })
	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	check(t, err)

	config := retrygrpc.Config{
		Caller:  func(context.Context) (string, error) { return "ann", nil },
		Methods: []string{shop.Orders_Place_FullMethodName},
	}
	_, grpcErr := retrygrpc.Tx(client, config)
	_, connectErr := retryconnect.Tx(client, retryconnect.Config(config))
	_, connect2Err := retryconnect2.Tx(client, retryconnect2.Config(config))
	for _, err := range []error{grpcErr, connectErr, connect2Err} {
		if retrytype.CodeOf(err) != retrytype.CodeMisconfigured || !strings.Contains(err.Error(), "store.FeatureKeys") {
			t.Errorf("got %v, want a misconfiguration that names store.FeatureKeys", err)
		}
	}
}
