package testservice

import (
	"crypto/rand"
	"fmt"
	"net/url"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

// All tests share two roles, because PgBouncer must know their names; see scripts/services.sh.
const (
	// OwnerRole may create schemas in its database, like the role that runs a service's migrations.
	OwnerRole = "test_owner"

	// AppRole has no rights but those that a test grants it.
	AppRole = "test_app"
)

// Postgres returns the URL of a shared PostgreSQL database, for [OwnerRole].
func Postgres(t testing.TB) string {
	t.Helper()
	admin := need(t, EnvPostgres, "PostgreSQL")
	createRoles(t, admin)
	return AsRole(t, admin, OwnerRole)
}

// FreshPostgres creates a database of [OwnerRole], returns its URL and drops it when the test ends.
func FreshPostgres(t testing.TB) string {
	t.Helper()
	shared := Postgres(t)
	admin := PostgresAdmin(t, shared)

	name := "test_" + strings.ToLower(rand.Text())
	SQL(t, admin, "CREATE DATABASE "+name+" OWNER "+OwnerRole)
	t.Cleanup(func() {
		SQL(t, admin, "DROP DATABASE "+name+" WITH (FORCE)")
	})

	database := parseURL(t, shared)
	database.Path = "/" + name
	return database.String()
}

// PostgresApp runs the production guide's grants on a migrated schema, and returns the URL of its
// database for [AppRole].
func PostgresApp(t testing.TB, owner, schema string) string {
	t.Helper()
	grants := FindBlock(t, "payments/production.md", "GRANT USAGE").Text
	names := strings.NewReplacer("SCHEMA retryproof", "SCHEMA "+schema, "TO app", "TO "+AppRole)
	SQL(t, owner, names.Replace(grants))
	return AsRole(t, owner, AppRole)
}

// PostgresAdmin returns the URL of a database for the superuser. Use it to set a server up and to
// inject faults, but not for the code under test.
func PostgresAdmin(t testing.TB, database string) string {
	t.Helper()
	admin := parseURL(t, need(t, EnvPostgres, "PostgreSQL"))
	return AsRole(t, database, admin.User.Username())
}

// AsRole replaces the user name in a URL.
func AsRole(t testing.TB, database, role string) string {
	t.Helper()
	address := parseURL(t, database)
	password, hasPassword := address.User.Password()

	address.User = url.User(role)
	if hasPassword {
		address.User = url.UserPassword(role, password)
	}
	return address.String()
}

// PgBouncer is like [Postgres], but connects through a pooler. Each transaction may run on a
// different server connection.
func PgBouncer(t testing.TB) string {
	t.Helper()
	admin := need(t, EnvPgBouncer, "PgBouncer")
	Postgres(t) // creates the roles
	return AsRole(t, admin, OwnerRole)
}

// PostgresReplica is like [Postgres], but connects to a hot standby.
func PostgresReplica(t testing.TB) string {
	t.Helper()
	admin := need(t, EnvPostgresReplica, "a PostgreSQL read replica")
	Postgres(t) // creates the roles on the primary
	SQL(t, admin, awaitRoles)
	return AsRole(t, admin, OwnerRole)
}

// PostgresPair starts a private primary and hot standby and returns their superuser URLs. The test
// may reconfigure, promote and stop them. Use [AsRole] for the code under test.
func PostgresPair(t testing.TB) (primary, standby string) {
	t.Helper()
	command := need(t, EnvPostgresPair, "a PostgreSQL failover pair")
	output, err := exec.Command(command).Output() //nolint:gosec // set by the developer
	urls := strings.Fields(string(output))
	if err != nil || len(urls) != 2 {
		t.Fatalf("%s: %v\n%s", EnvPostgresPair, err, output)
	}

	SQL(t, urls[0], rolesScript(""))
	SQL(t, urls[1], awaitRoles)
	return urls[0], urls[1]
}

var sharedRoles struct {
	sync.Mutex
	created bool
}

// createRoles creates the roles on the shared server. They get the superuser's password.
func createRoles(t testing.TB, admin string) {
	t.Helper()
	sharedRoles.Lock()
	defer sharedRoles.Unlock()

	if !sharedRoles.created {
		password, _ := parseURL(t, admin).User.Password()
		SQL(t, admin, rolesScript(password))
		sharedRoles.created = true
	}
}

// rolesScript creates the roles unless they exist. Its lock makes test binaries take turns.
func rolesScript(password string) string {
	const script = `DO $roles$ BEGIN
		PERFORM pg_advisory_xact_lock(hashtext('%[1]s'));
		IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '%[1]s') THEN
			CREATE ROLE %[1]s LOGIN PASSWORD '%[3]s';
			CREATE ROLE %[2]s LOGIN PASSWORD '%[3]s';
			EXECUTE 'GRANT CREATE ON DATABASE ' || quote_ident(current_database()) || ' TO %[1]s';
			GRANT CREATE ON SCHEMA public TO %[1]s;
		END IF;
	END $roles$`
	return fmt.Sprintf(script, OwnerRole, AppRole, strings.ReplaceAll(password, "'", "''"))
}

// awaitRoles waits until the roles have reached a standby.
const awaitRoles = `SET statement_timeout = '2min'; DO $$ BEGIN
	WHILE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '` + OwnerRole + `') LOOP
		PERFORM pg_sleep(0.02);
	END LOOP;
END $$`

// SQL runs a statement in the PostgreSQL database with the given URL.
func SQL(t testing.TB, database, statement string) {
	t.Helper()
	psql := exec.Command("psql", database, "-v", "ON_ERROR_STOP=1", "-qc", statement) //nolint:gosec // written by the test
	if text, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("psql: %v: %s", err, text)
	}
}
