package postgres_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

// server is one of a pair, as its administrator sees it.
type server struct {
	t *testing.T
	*pgx.Conn
}

func administer(t *testing.T, place string) server {
	t.Helper()
	config, err := pgx.ParseConfig(place)
	if err != nil {
		t.Fatal(err)
	}
	config.OnNotice = func(conn *pgconn.PgConn, _ *pgconn.Notice) { conn.CustomData()["warned"] = true }
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return server{t, conn}
}

func (s server) do(statements ...string) {
	s.t.Helper()
	for _, one := range statements {
		if _, err := s.Exec(s.t.Context(), one); err != nil {
			s.t.Fatalf("%s: %v", one, err)
		}
	}
}

// until asks until the condition holds.
func (s server) until(condition string) {
	s.t.Helper()
	for held := false; !held; {
		if err := s.QueryRow(s.t.Context(), "SELECT ("+condition+") FROM pg_sleep(0.01)").Scan(&held); err != nil {
			s.t.Fatalf("%s: %v", condition, err)
		}
	}
}

// cut ends the standby's connection to the primary, and returns how it is made again.
func cut(primary, standby server) (conninfo string) {
	if err := standby.QueryRow(standby.t.Context(), "SHOW primary_conninfo").Scan(&conninfo); err != nil {
		standby.t.Fatal(err)
	}
	standby.do("ALTER SYSTEM SET primary_conninfo = ''", "SELECT pg_reload_conf()")
	primary.until("NOT EXISTS (SELECT FROM pg_stat_replication)")
	return conninfo
}

// cancelled cancels every wait for the standby until somebody has an answer.
func (s server) cancelled(answer <-chan error) error {
	for {
		s.do("SELECT pg_cancel_backend(pid) FROM pg_stat_activity, pg_sleep(0.01) WHERE wait_event = 'SyncRep' ORDER BY pid")
		select {
		case err := <-answer:
			return err
		default:
		}
	}
}

func begin(t *testing.T, s *postgres.Store, key, owner string) (effect.Seen, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	return effect.In(s).Begin(ctx, beginning(key, owner))
}

// What was acknowledged is gone after the failover. The repeat is a first request again and has the
// same names outside; and the old primary, which still runs, is left.
func TestAFailoverLosesWhatTheStandbyDidNotHave(t *testing.T) {
	t.Parallel()
	first, second := testservice.PostgresPair(t)
	primary, standby := administer(t, first), administer(t, second)
	p := newProxy(t, second)
	both := strings.Replace(first, hostOf(t, first), hostOf(t, first)+","+hostOf(t, p.url(second)), 1)
	s := open(t, postgres.Config{URL: both})
	was, err := begin(t, s, "K1", "a")
	if err != nil {
		t.Fatal(err)
	}
	standby.until("to_regclass('retryproof.guards') IS NOT NULL") // it may not have the table yet
	standby.until("EXISTS (SELECT FROM retryproof.guards)")
	cut(primary, standby)
	if _, err := begin(t, s, "K2", "a"); err != nil {
		t.Fatalf("got %v, want K2 acknowledged", err)
	}
	_, err = postgres.Open(t.Context(), postgres.Config{URL: second})
	wantRefusal(t, "a standby", err, retryproof.CodeReadOnly)
	standby.do("SELECT pg_promote()")
	leave := func() {
		primary.do("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() ORDER BY pid")
	}

	leave()
	var seen effect.Seen
	again := func(key string) error { // the first tries meet the connections that were cut
		for {
			if seen, err = begin(t, s, key, "b"); err == nil || retryproof.CodeOf(err) == retryproof.CodeReadOnly || t.Context().Err() != nil {
				return err
			}
		}
	}
	if err := again("K1"); err != nil || seen.Guard.Owner != "a" {
		t.Errorf("replicated: got %+v, %v, want the first one's", seen, err)
	}
	lost := strings.Replace(was.Guard.Key(), string(was.Guard.ID), string(beginning("K2", "a").GuardID), 1)
	if err := again("K2"); err != nil || seen.Guard.Owner != "b" || seen.Guard.Key() != lost {
		t.Errorf("lost: got %+v, %v, want a first request that is called %s outside", seen, err, lost)
	}
	_ = p.listener.Close()
	p.moveTo(t, second)
	wantRefusal(t, "only the old primary answers", again("K3"), retryproof.CodeReadOnly)
}

// The two servers exchanged in the command: the data of the new primary must not be set back to those of the old one.
func TestTheNewPrimaryIsNotMadeTheOldOnesStandby(t *testing.T) {
	t.Parallel()
	first, second := testservice.PostgresPair(t)
	standby := administer(t, second)
	standby.do("SELECT pg_promote()", "CHECKPOINT")
	var data, programs string
	if err := standby.QueryRow(t.Context(), "SELECT current_setting('data_directory'), setting FROM pg_config() WHERE name = 'BINDIR'").Scan(&data, &programs); err != nil {
		t.Fatal(err)
	}
	rejoin := exec.CommandContext(t.Context(), "../../scripts/failover.sh", "rejoin", data, first)
	rejoin.Env = append(os.Environ(), "PATH="+programs+":"+os.Getenv("PATH"))
	if got, err := rejoin.CombinedOutput(); err == nil || !strings.Contains(string(got), "was promoted later") {
		t.Errorf("got %s, %v, want it refused", got, err)
	}
}

// PostgreSQL reports success for a COMMIT whose wait for the standby was cancelled.
func TestACancelledWaitForTheStandbyIsUnknown(t *testing.T) {
	t.Parallel()
	first, second := testservice.PostgresPair(t)
	primary, standby := administer(t, first), administer(t, second)
	s := open(t, postgres.Config{URL: first})
	if _, err := begin(t, s, "warm", "a"); err != nil {
		t.Fatal(err)
	}
	conninfo := cut(primary, standby)
	primary.do("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
	probe, waited := administer(t, first), make(chan error, 1)
	go func() { // the setting holds some time after its reload
		for warned := false; !warned; {
			r := probe.PgConn().ExecParams(t.Context(), "SELECT pg_logical_emit_message(true, 'probe', '')", nil, nil, nil, nil).Read()
			if warned = probe.PgConn().CustomData()["warned"] != nil; r.Err != nil {
				break
			}
		}
		waited <- nil
	}()
	_ = primary.cancelled(waited)
	ask := func() <-chan error {
		done := make(chan error, 1)
		go func() {
			_, err := begin(t, s, "K1", "a")
			done <- err
		}()
		return done
	}
	if err := primary.cancelled(ask()); err == nil || retryproof.OutcomeOf(err) != retryproof.Unknown {
		t.Errorf("got %v, want Unknown", err)
	}
	primary.until("SELECT count(*) = 2 FROM retryproof.guards") // whoever reads finds it
	wantRefusal(t, "read back without the standby", primary.cancelled(ask()), retryproof.CodeUnavailable)

	done := ask()
	standby.do(fmt.Sprintf("ALTER SYSTEM SET primary_conninfo = '%s'", strings.ReplaceAll(conninfo, "'", "''")), "SELECT pg_reload_conf()")
	if err := <-done; err != nil {
		t.Errorf("read back with the standby: got %v", err)
	}
	standby.until("SELECT count(*) = 2 FROM retryproof.guards")
}
