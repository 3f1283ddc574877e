package main

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const auditFlags = " --by olga --reason ticket-7"

// payer is a service with a payout and a subscription.
type payer struct {
	*libraryUser
	payout *retryproof.Runner[*store.Tx, int, int, int]
	clock  *clocktest.Clock
	close  func() error

	calls, hooks, messages atomic.Int64
	lastKey                atomic.Value
	seen                   sync.Map // a store may run a handler twice in one transaction
}

func newPayer(t *testing.T, address, service string, now time.Time) *payer {
	t.Helper()
	p := &payer{libraryUser: &libraryUser{t: t, url: address}, clock: clocktest.New(now)}
	db, err := drivers.Store(t.Context(), address, retryproof.Tables(), open.MigrateSchema)
	p.must(err)
	p.close = db.Close
	t.Cleanup(func() { _ = db.Close() })

	p.client, err = retryproof.New(store.Portable(db.DB), retryproof.Config{
		Service:   service,
		Unrelated: []string{"service *"},
		Clock:     p.clock,
		Logger:    slog.New(slog.DiscardHandler),
	})
	p.must(err)

	p.must(p.client.Subscribe("ledger", func(_ context.Context, _ *store.Tx, m retryproof.Message) error {
		if _, rerun := p.seen.LoadOrStore(m.ID, true); !rerun {
			p.messages.Add(1)
		}
		return retrytype.Reject(retrytype.CodePermanent, "no such account", nil)
	}))
	p.payout, err = retryproof.Define(p.client, "payout", retryproof.Operation[*store.Tx, int, int, int]{
		Repeat: retryproof.Never(),
		Call: func(_ context.Context, key string, amount int) (int, error) {
			p.calls.Add(1)
			p.lastKey.Store(key)
			return amount, nil
		},
		Abort: func(context.Context, *store.Tx, int, *retryproof.Failure) error {
			p.hooks.Add(1)
			return nil
		},
	})
	p.must(err)
	return p
}

// order starts a payout and publishes an event.
func (p *payer) order(key retrytype.Key, opts ...retryproof.StartOption) {
	p.t.Helper()
	p.must(p.client.Transact(p.t.Context(), func(ctx context.Context, tx *store.Tx) error {
		return errors.Join(
			errOf(p.payout.Start(ctx, tx, retrytype.Scope{Key: key}, 700, opts...)),
			p.client.Publish(ctx, tx, retryproof.Event{ID: string(key)}),
		)
	}))
}

// work takes a few turns at the background tasks whose names have the prefix.
func (p *payer) work(prefix string) {
	for range 3 {
		p.clock.Advance(10 * time.Second)
		for _, task := range extend.Tasks(p.client) {
			if strings.HasPrefix(task.Name, prefix) {
				_, _ = task.RunOnce(p.t.Context()) // the handler fails on purpose
			}
		}
	}
}

func (p *payer) want(calls, messages int64) {
	p.t.Helper()
	if p.calls.Load() != calls || p.messages.Load() != messages || p.hooks.Load() != 0 {
		p.t.Errorf("got %d calls, %d messages and %d hooks, want %d, %d and 0",
			p.calls.Load(), p.messages.Load(), p.hooks.Load(), calls, messages)
	}
}

var freshDatabases = map[string]func(testing.TB) string{
	"sqlite":   func(t testing.TB) string { return "sqlite:" + filepath.Join(t.TempDir(), "shop.db") },
	"postgres": testservice.FreshPostgres,
	"mysql":    testservice.FreshMySQLAsSuperuser,
}

func (p *payer) pipe(input []byte, program string, args ...string) []byte {
	p.t.Helper()
	command := exec.CommandContext(p.t.Context(), testservice.Tool(p.t, program), args...)
	command.Stdin, command.Stderr = bytes.NewReader(input), os.Stderr
	output, err := command.Output()
	p.must(err)
	return output
}

// dumpTo stops the service, loads its dump into another database, and returns the name of that.
func (p *payer) dumpTo(address string) string {
	p.t.Helper()
	p.must(p.close())
	from, err := url.Parse(p.url)
	p.must(err)
	to, err := url.Parse(address)
	p.must(err)

	switch to.Scheme {
	case "sqlite":
		p.must(os.CopyFS(filepath.Dir(to.Path), os.DirFS(filepath.Dir(from.Path))))
	case "mysql":
		password, _ := to.User.Password()
		server := []string{"--no-defaults", "-h", to.Hostname(), "-P", to.Port(), "-u", to.User.Username(), "--password=" + password}
		dump := p.pipe(nil, "mysqldump", append(server, from.Path[1:])...)
		p.pipe(dump, "mysql", append(server, to.Path[1:])...)
	default:
		dump := p.pipe(nil, "pg_dump", "--format=custom", "--schema=retryproof", p.url)
		p.pipe(dump, "pg_restore", "--no-owner", "--no-acl", "--dbname", address)
	}
	return to.Hostname() + to.Path
}

func TestCopied_RunsNothingOfProduction(t *testing.T) {
	t.Parallel()
	for kind, fresh := range freshDatabases {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			original, tool := fresh(t), &libraryUser{t: t, url: fresh(t)}
			services := []string{"shop", "billing"}

			var production *payer
			for _, service := range services {
				p := newPayer(t, original, service, time.Now().Add(-time.Hour))
				p.order("finished")
				p.work("")
				p.order("due")
				p.work("relay")
				p.order("future", retryproof.At(time.Now().Add(5*time.Minute)))
				p.want(1, 1)

				letter := p.admin(0, "ledger", "dead-letters --service "+service)
				p.admin(1, "queued", "redrive --wait 1ms --service "+service+" "+letter+auditFlags)
				production = p
			}
			name := production.dumpTo(tool.url)

			tool.admin(2, "replaces production", "copied")
			tool.admin(2, "broker", "copied")
			tool.admin(2, "nothing was changed", "copied --confirm elsewhere/shop"+auditFlags)
			for _, count := range []string{`operations": 4`, `actions": 2`, `events": 2`, `messages": 2`, `letters": 2`} {
				tool.admin(2, count, "copied --format json")
			}
			tool.admin(0, "ins_", "copied --confirm "+name+auditFlags)
			tool.admin(2, `"rows": {}`, "copied --format json")

			for _, service := range services {
				tool.admin(0, "copied", "log --contains done --service "+service)
				tool.admin(0, "is a copy", "log --contains redrive --service "+service)

				staging := newPayer(t, tool.url, service, time.Now().Add(10*time.Minute))
				staging.work("")
				staging.want(0, 0)

				production := newPayer(t, original, service, time.Now())
				for _, p := range []*payer{staging, production} {
					p.work("")
					p.order("new")
					p.work("recover:")
				}
				staging.work("")
				staging.want(1, 1)
				if key := staging.lastKey.Load(); key == production.lastKey.Load() {
					t.Errorf("both databases have sent the key %s", key)
				}
			}
		})
	}
}

func TestMoved_RunsDueWorkUnlessARestoreWasRecorded(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"postgres", "mysql"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			fresh := freshDatabases[kind]
			old := newPayer(t, fresh(t), "shop", time.Now().Add(-time.Hour))
			old.order("due")

			for _, restored := range []bool{false, true} {
				tool := &libraryUser{t: t, url: fresh(t)}
				old.dumpTo(tool.url)

				var calls int64
				if restored {
					tool.admin(0, "done", "restored monday"+auditFlags)
					tool.admin(1, "failed", "moved upgrade"+auditFlags)
				} else {
					tool.admin(0, "done", "moved upgrade"+auditFlags)
					tool.admin(0, "done", "moved again"+auditFlags)
					calls = 1
				}

				p := newPayer(t, tool.url, "shop", time.Now())
				p.work("")
				p.want(calls, 1)
			}
		})
	}
}

func TestDump_HoldsScheduledPayoutsUntilItIsExplained(t *testing.T) {
	t.Parallel()
	production := newPayer(t, testservice.FreshPostgres(t), "shop", time.Now().Add(-2*time.Hour))
	for _, key := range []retrytype.Key{"a", "b", "c", "d", "e"} {
		production.order(key, retryproof.At(time.Now().Add(-time.Minute)))
	}
	production.work("")
	production.want(0, 5)
	address := testservice.FreshPostgres(t)
	production.dumpTo(address)

	// Staging starts an hour before the payouts are due, and gets one of its own for the same time.
	staging := newPayer(t, address, "shop", time.Now().Add(-time.Hour))
	staging.work("")
	staging.order("new", retryproof.At(time.Now().Add(-time.Minute)))
	staging.clock.Advance(time.Hour)
	staging.work("")
	staging.want(1, 1)
	staging.admin(0, `"held": 5`, "status --format json")

	staging.admin(1, "reloaded", "nothing-lost switchover"+auditFlags)
	staging.admin(0, "done", "moved upgrade"+auditFlags)
	staging.work("")
	staging.want(6, 1)
}

func TestRestored_LetsTheScheduledWorkOfEachServiceRun(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"postgres", "mysql"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			fresh, services := freshDatabases[kind], []string{"shop", "billing"}
			original, tool := fresh(t), &libraryUser{t: t, url: fresh(t)}

			var old *payer
			for _, service := range services {
				old = newPayer(t, original, service, time.Now().Add(-time.Hour))
				old.order("tomorrow", retryproof.At(time.Now().Add(24*time.Hour)))
			}
			old.dumpTo(tool.url)
			for _, service := range services {
				tool.admin(0, "done", "restored monday --service "+service+auditFlags)
			}

			for _, service := range services {
				p := newPayer(t, tool.url, service, time.Now().Add(time.Hour))
				p.work("")
				p.clock.Advance(24 * time.Hour)
				p.work("")
				p.want(1, 1)
			}
		})
	}
}

func errOf[T any](_ T, err error) error { return err }
