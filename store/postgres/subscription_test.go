package postgres_test

import (
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/retrytype"
)

func TestCheckRegion_IgnoresSubscriptionLeftByUpgrade(t *testing.T) {
	t.Parallel()
	address, config := testservice.Postgres(t), testConfig(t)
	name := config.Schema
	start := func() error { return newStore(t, address, config).CheckRegion("") }
	must(t, start())

	runStatement(t, address, "CREATE PUBLICATION "+name+" FOR TABLES IN SCHEMA "+name)
	runStatement(t, address, fmt.Sprintf("CREATE SUBSCRIPTION %s CONNECTION '%s' PUBLICATION %[1]s "+
		"WITH (enabled = false, create_slot = false, slot_name = NONE, copy_data = false)", name, address))
	t.Cleanup(func() { runStatement(t, address, "DROP SUBSCRIPTION "+name) })

	if err := start(); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("a Region whose replication is paused: got %v, want CodeInvalid", err)
	}

	runStatement(t, address, "DROP PUBLICATION "+name)
	must(t, start())
}
