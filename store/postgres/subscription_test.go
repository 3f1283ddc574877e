package postgres_test

import (
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
)

func TestCheckRegion_IgnoresSubscriptionLeftByUpgrade(t *testing.T) {
	t.Parallel()
	address, config := testservice.Postgres(t), testConfig(t)
	admin := testservice.PostgresAdmin(t, address)
	name := config.Schema
	start := func() error { return newStore(t, address, config).CheckRegion("") }
	must(t, start())

	runStatement(t, admin, "CREATE PUBLICATION "+name+" FOR TABLES IN SCHEMA "+name)
	runStatement(t, admin, fmt.Sprintf("CREATE SUBSCRIPTION %s CONNECTION '%s' PUBLICATION %[1]s "+
		"WITH (enabled = false, create_slot = false, slot_name = NONE, copy_data = false)", name, admin))
	t.Cleanup(func() { runStatement(t, admin, "DROP SUBSCRIPTION "+name) })

	if err := start(); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("a Region whose replication is paused: got %v, want CodeInvalid", err)
	}

	runStatement(t, admin, "DROP PUBLICATION "+name)
	must(t, start())
}
