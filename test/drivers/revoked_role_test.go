//go:build integration

package drivers

// In these tests each connection switches to a permanent role, and so keeps its grants after its user
// is dropped. Only the statements that need the user itself then fail.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
)

func (v *vault) createRole() string {
	name := uniqueName()
	v.exec("CREATE ROLE %s", name)
	v.grantTables(name)
	v.t.Cleanup(func() { v.dropUser(name) })
	return name
}

func withPermanentRole(v *vault) {
	v.role = v.createRole()
	v.url += "&role=" + v.role
}

func withTenantRole(v *vault) {
	v.tenantRole = v.createRole()
	v.exec("GRANT %s TO %s", v.tenantRole, v.role)
	v.exec(`ALTER TABLE shop.effects ENABLE ROW LEVEL SECURITY;
		CREATE POLICY tenant ON shop.effects TO %s USING (true)`, v.tenantRole)
}

func withAuditTrigger(v *vault) {
	v.exec(`CREATE FUNCTION shop.audit() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN
			PERFORM session_user;
			RETURN NULL;
		END $$;
		CREATE TRIGGER audit AFTER INSERT ON shop.effects EXECUTE FUNCTION shop.audit()`)
}

// withHidingTrigger replaces the server's error with SQLSTATE P0001, which looks like any mistake of
// the application. It also audits the store's records, which the private connections write.
func withHidingTrigger(v *vault) {
	v.exec(`CREATE FUNCTION shop.audit() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN
			PERFORM session_user;
			RETURN NULL;
		EXCEPTION WHEN OTHERS THEN
			RAISE EXCEPTION 'the audit failed';
		END $$;
		CREATE TRIGGER audit AFTER INSERT ON shop.effects EXECUTE FUNCTION shop.audit();
		CREATE TRIGGER audit AFTER INSERT OR UPDATE ON retryproof.operations EXECUTE FUNCTION shop.audit()`)
}

func withLifetime(v *vault) { v.lifetime = 2 * time.Second }

func TestDroppedUser_IsNoticedBySetRole(t *testing.T) {
	t.Parallel()
	eachConstructor(t, noticedInOwnSchema, noticedInOwnSchema, withPermanentRole, withTenantRole)
}

func TestDroppedUser_IsNoticedByAnAuditTrigger(t *testing.T) {
	t.Parallel()
	eachConstructor(t, noticedInOwnSchema, noticedInOwnSchema, withPermanentRole, withAuditTrigger)
}

// The user is dropped without any overlap, as when an operator revokes its lease.
func TestConnectionLifetime_EndsAHiddenError(t *testing.T) {
	t.Parallel()
	eachConstructor(t, workGoesOn, workGoesOn, withPermanentRole, withHidingTrigger, withLifetime)
}

func TestConnectionLifetime_RetiresEveryConnectionBeforeTheDrop(t *testing.T) {
	t.Parallel()
	eachConstructor(t, retiresConnections, retiresConnections, withPermanentRole, withHidingTrigger, withLifetime)
}

func retiresConnections[Tx any](t *testing.T, app vaultApp[Tx]) {
	client, err := retryproof.New(app.db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	payout, err := retryproof.Define(client, "payout", retryproof.Operation[Tx, string, string, string]{
		Repeat: retryproof.Within(time.Hour),
		Call:   func(_ context.Context, key, _ string) (string, error) { return key, nil },
		Commit: func(ctx context.Context, _ Tx, id, _ string) (string, error) {
			return id, app.record(ctx, "payout", id)
		},
	})
	must(t, err)
	pay := func() error {
		id := uniqueName()
		_, err := payout.Do(t.Context(), retryproof.Scope{Key: retryproof.Key(id)}, id)
		return err
	}
	eventually(t, pay)

	// The hook switches to a new user, and steady traffic keeps the connections from becoming idle.
	old := app.user.Load()
	app.createUser()
	oldConnections := fmt.Sprintf("SELECT pid FROM pg_stat_activity WHERE usename = '%s'", old)
	eventually(t, func() error {
		if err := pay(); err != nil {
			return err
		}
		if query(t, app.superuser, oldConnections) != nil {
			return errors.New("a connection of the old user is still open")
		}
		return nil
	})

	app.dropUser(old)
	eventually(t, pay)
}
