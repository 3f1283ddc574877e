package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func wantRefusal(t *testing.T, what string, err error, code retryproof.Code) {
	t.Helper()
	if err == nil || retryproof.OutcomeOf(err) != retryproof.NotDone || retryproof.CodeOf(err) != code {
		t.Errorf("%s: got %v (%v, %q), want NotDone and %q", what, err, retryproof.OutcomeOf(err), retryproof.CodeOf(err), code)
	}
}

func beginning(key, owner string) effect.BeginParams {
	scope := retryproof.Scope{Endpoint: "orders", Caller: "u1", Key: retryproof.Key(key)}
	return effect.BeginParams{Scope: scope, GuardID: retryproof.DeriveScoped("order", scope), Fingerprint: "1=x", Owner: owner, Now: noon, Until: noon.Add(5 * time.Second)}
}

// case 21
func TestAReadReplicaIsRefused(t *testing.T) {
	t.Parallel()
	replica := testservice.PostgresReplica(t)
	_, err := postgres.Open(t.Context(), postgres.Config{URL: replica})
	wantRefusal(t, "open", err, retryproof.CodeReadOnly)
	_, err = postgres.Open(t.Context(), postgres.Config{URL: replica, Tables: effect.Tables(), Migrate: true})
	wantRefusal(t, "migrate", err, retryproof.CodeReadOnly)
}

// case 21: the address leads to a replica after a failover.
func TestAFailoverToAReplicaIsNoticed(t *testing.T) {
	t.Parallel()
	primary, replica := testservice.Postgres(t), testservice.PostgresReplica(t)
	p := newProxy(t, primary)
	s := open(t, postgres.Config{URL: p.url(primary), Schema: schemaFor(t, primary)})
	p.moveTo(t, replica)
	for name, ask := range map[string]func() error{ // order: each is asked alone
		"a read": func() error {
			_, err := effect.In(s).Get(t.Context(), effect.GetParams{Now: noon})
			return err
		},
		"a write": func() error {
			_, err := effect.In(s).Begin(t.Context(), beginning("K1", "a"))
			return err
		},
	} {
		err := ask()
		for code := retryproof.CodeOf(err); t.Context().Err() == nil && (code == retryproof.CodeUnknown || code == retryproof.CodeUnavailable); code = retryproof.CodeOf(err) {
			err = ask() // a connection that the failover cut, or the replica does not know the database yet
		}
		wantRefusal(t, name, err, retryproof.CodeReadOnly)
	}
}

// case 28
func TestAReadOnlyDatabaseIsNotDoneAndLeavesNoClaim(t *testing.T) {
	t.Parallel()
	place := testservice.Postgres(t)
	schema := schemaFor(t, place)
	open(t, postgres.Config{URL: place, Schema: schema})
	u, err := url.Parse(place)
	if err != nil {
		t.Fatal(err)
	}
	q := u.Query()
	q.Set("default_transaction_read_only", "on")
	u.RawQuery = q.Encode()
	s, err := postgres.Open(t.Context(), postgres.Config{URL: u.String(), Schema: schema, Tables: effect.Tables()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	_, err = effect.In(s).Begin(t.Context(), beginning("K1", "a"))
	wantRefusal(t, "begin", err, retryproof.CodeReadOnly)
	seen, err := effect.In(open(t, postgres.Config{URL: place, Schema: schema})).Begin(t.Context(), beginning("K1", "b"))
	if err != nil || seen.Key.Owner != "b" || seen.Guard.Owner != "b" {
		t.Errorf("afterwards: got %+v and error %v, want a first request", seen, err)
	}
}

func TestErrorsSayThatNothingWasDone(t *testing.T) {
	t.Parallel()
	_, err := postgres.Open(t.Context(), postgres.Config{URL: "postgres://nobody@127.0.0.1:1/none?sslmode=disable"})
	wantRefusal(t, "nobody listens", err, retryproof.CodeUnavailable)

	place := testservice.Postgres(t)
	schema := schemaFor(t, place)
	s := open(t, postgres.Config{URL: place, Schema: schema, LockTimeout: 50 * time.Millisecond})
	if _, err := effect.In(s).Begin(t.Context(), beginning("K1", "a")); err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.Connect(t.Context(), place)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, err := conn.Exec(t.Context(), "BEGIN; SELECT id FROM "+schema+".guards ORDER BY id FOR UPDATE"); err != nil {
		t.Fatal(err)
	}
	_, err = effect.In(s).Transition(t.Context(), effect.TransitionParams{ID: beginning("K1", "a").GuardID, From: []effect.State{effect.Pending}, To: effect.Failed, By: "a", Now: noon})
	wantRefusal(t, "a row is locked", err, retryproof.CodeConflict)
}

func TestALostAnswerToCommitIsUnknownAndReadBackFindsIt(t *testing.T) {
	t.Parallel()
	place := testservice.Postgres(t)
	p := newProxy(t, place)
	s := open(t, postgres.Config{URL: p.url(place), Schema: schemaFor(t, place)})
	if _, err := effect.In(s).Begin(t.Context(), beginning("warm", "a")); err != nil { // statements are prepared now
		t.Fatal(err)
	}
	p.dropAnswers()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	b := beginning("K1", "a")
	_, err := effect.In(s).Begin(ctx, b)
	if err == nil || retryproof.OutcomeOf(err) != retryproof.Unknown || retryproof.CodeOf(err) != retryproof.CodeUnknown {
		t.Fatalf("got %v (%v), want Unknown", err, retryproof.OutcomeOf(err))
	}
	p.moveTo(t, place)
	for {
		seen, err := effect.In(s).Begin(ctx, b)
		if retryproof.OutcomeOf(err) == retryproof.Unknown || retryproof.CodeOf(err) == retryproof.CodeUnavailable {
			continue
		}
		if err != nil || seen.Key.Owner != "a" || seen.Guard == nil || seen.Guard.Owner != "a" {
			t.Errorf("read back: got %+v and error %v, want what the first one wrote", seen, err)
		}
		return
	}
}

// Programs that start at the same time all make the tables, and all have the same id.
func TestProgramsThatStartAtOnceShareTheTables(t *testing.T) {
	t.Parallel()
	place := testservice.Postgres(t)
	schema := fmt.Sprintf("race_%x", os.Getpid())
	ids := make([]retryproof.InstallationID, 8)
	var all sync.WaitGroup
	for i := range ids {
		all.Go(func() {
			s, err := postgres.Open(t.Context(), postgres.Config{URL: place, Schema: schema, Tables: effect.Tables(), Migrate: true})
			if err != nil {
				t.Error(err)
				return
			}
			ids[i] = s.ID()
			_ = s.Close()
		})
	}
	all.Wait()
	if ids = slices.Compact(ids); len(ids) != 1 || !ids[0].Valid() {
		t.Errorf("got the ids %v, want one", ids)
	}
	s, err := postgres.Open(t.Context(), postgres.Config{URL: place, Schema: schema, Tables: effect.Tables()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	if err := s.Drop(t.Context()); err != nil {
		t.Fatal(err)
	}
	_, err = postgres.Open(t.Context(), postgres.Config{URL: place, Schema: schema, Tables: effect.Tables()})
	wantRefusal(t, "no tables", err, retryproof.CodePermanent)
}

// case 20: a transaction under a name refuses a second one at once, behind a pooler, too; and the
// name is free when the transaction has ended.
func TestANameIsOneTransactionsAtATime(t *testing.T) {
	t.Parallel()
	for name, place := range map[string]string{"postgres": testservice.Postgres(t), "pooled": testservice.PgBouncer(t)} { // order: each by itself
		config, err := pgxpool.ParseConfig(place)
		if err != nil {
			t.Fatal(err)
		}
		config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		defer pool.Close()
		s, err := postgres.New(t.Context(), pool, postgres.Config{Schema: "names"})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = s.Close() }()
		nothing := func(context.Context, pgx.Tx) error { return nil }
		key := fmt.Sprint("name ", os.Getpid())
		err = s.Transact(t.Context(), store.TxOptions{Lock: key}, func(context.Context, pgx.Tx) error {
			if err := s.Transact(t.Context(), store.TxOptions{Lock: key + " other"}, nothing); err != nil {
				t.Errorf("%s: another name: got %v", name, err)
			}
			return s.Transact(t.Context(), store.TxOptions{Lock: key}, nothing)
		})
		wantRefusal(t, name+": the same name", err, retryproof.CodeInProgress)
		if err := s.Transact(t.Context(), store.TxOptions{Lock: key}, nothing); err != nil {
			t.Errorf("%s: afterwards: got %v", name, err)
		}
	}
}

// proxy forwards connections to a server, until it is told otherwise.
type proxy struct {
	listener net.Listener
	target   atomic.Value // string
	deaf     atomic.Bool  // answers are dropped, then the connection
	epoch    atomic.Int64
}

func newProxy(t *testing.T, target string) *proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{listener: l}
	p.target.Store(hostOf(t, target))
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go p.serve(conn)
		}
	}()
	return p
}

func hostOf(t *testing.T, place string) string {
	t.Helper()
	u, err := url.Parse(place)
	if err != nil {
		t.Fatal(err)
	}
	return u.Host
}

func (p *proxy) url(place string) string {
	u, _ := url.Parse(place)
	u.Host = p.listener.Addr().String()
	return u.String()
}

// moveTo cuts every connection; new ones go to another server.
func (p *proxy) moveTo(t *testing.T, target string) {
	p.target.Store(hostOf(t, target))
	p.deaf.Store(false)
	p.epoch.Add(1)
}

func (p *proxy) dropAnswers() { p.deaf.Store(true) }

func (p *proxy) serve(client net.Conn) {
	defer func() { _ = client.Close() }()
	epoch := p.epoch.Load()
	server, err := net.Dial("tcp", p.target.Load().(string))
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	}()
	buffer := make([]byte, 32<<10)
	for {
		_ = server.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		n, err := server.Read(buffer)
		var timeout net.Error
		idle := errors.As(err, &timeout) && timeout.Timeout()
		if p.epoch.Load() != epoch || n > 0 && p.deaf.Load() || err != nil && !idle {
			return
		}
		if _, err := client.Write(buffer[:n]); err != nil {
			return
		}
	}
}

// A function may end its transaction as most do, or roll it back.
func TestTheUsualEndOfATransactionDoesWhatItSays(t *testing.T) {
	t.Parallel()
	pool, err := pgxpool.New(t.Context(), testservice.Postgres(t))
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()
	schema := fmt.Sprintf("ends_%x", os.Getpid())
	s, err := postgres.New(t.Context(), pool, postgres.Config{Schema: schema, Tables: effect.Tables(), Migrate: true})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = errors.Join(s.Drop(context.Background()), s.Close()) }()
	begin := func(tx pgx.Tx, key string) error {
		_, err := effect.In(s.Within(tx)).Begin(t.Context(), beginning(key, "a"))
		return err
	}
	err = s.Transact(t.Context(), store.TxOptions{}, func(_ context.Context, tx pgx.Tx) error {
		defer func() { _ = tx.Rollback(t.Context()) }()
		return errors.Join(begin(tx, "K1"), tx.Commit(t.Context()), begin(tx, "K2")) // as a wrapper writes more
	})
	if err != nil {
		t.Errorf("committed: got %v", err)
	}
	if err := s.Transact(t.Context(), store.TxOptions{}, func(_ context.Context, tx pgx.Tx) error {
		return errors.Join(begin(tx, "K3"), tx.Rollback(t.Context()))
	}); err == nil {
		t.Error("rolled back: got no error")
	}
	for key, want := range map[string]bool{"K1": true, "K2": true, "K3": false} { // order: each by itself
		g, err := effect.In(s).LookGuard(t.Context(), effect.GetParams{GuardID: beginning(key, "a").GuardID})
		if err != nil || (g != nil) != want {
			t.Errorf("%s: got %v, %v, want it there: %v", key, g, err, want)
		}
	}
}

// A read waits at its second table while somebody deletes the rows of both.
func TestRowsOfTwoTablesAreOfOneMoment(t *testing.T) {
	t.Parallel()
	place := testservice.Postgres(t)
	schema := schemaFor(t, place)
	records, b := effect.In(open(t, postgres.Config{URL: place, Schema: schema, Pooled: true})), beginning("K1", "a") // its reads wait for locks
	if _, err := records.Begin(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	other, keys := administer(t, place), schema+".idempotency_keys"
	other.do("BEGIN", "LOCK "+keys, "DELETE FROM "+keys, "DELETE FROM "+schema+".guards")
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() {
		got, err := records.Get(t.Context(), effect.GetParams{Scope: b.Scope, GuardID: b.GuardID, Now: noon})
		if err != nil || (got.Key == nil) != (got.Guard == nil) {
			t.Errorf("got %+v, %v, want both rows or neither", got, err)
		}
	})
	other.until("EXISTS (SELECT FROM pg_locks WHERE relation = '" + keys + "'::regclass AND NOT granted)")
	other.do("COMMIT")
}
