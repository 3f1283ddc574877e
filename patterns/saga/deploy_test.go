package saga_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/store"
)

// booking holds a seat and then pays, with the error *paid.
func booking(paid *error) saga.Definition {
	pay := func(context.Context, saga.Call) ([]byte, error) { return nil, *paid }
	return saga.Definition{Name: "booking", Steps: []saga.Step{{Name: "seat", Action: done, Cancel: done}, {Name: "pay", Action: pay}}}
}

// run lets d pass, runs the background work of a new process, and returns the open conflicts.
func (l *fixture) run(d time.Duration, definition saga.Definition) int64 {
	l.t.Helper()
	l.clock.Advance(d)
	client := l.client()
	_, err := saga.New(client, l.config(), definition)
	for _, task := range client.Tasks() {
		_, failed := task.RunOnce(l.t.Context())
		err = errors.Join(err, failed)
	}

	stats, failed := client.Stats(l.t.Context())
	if err = errors.Join(err, failed); err != nil {
		l.t.Error(err)
	}
	return stats.Conflicts
}

func TestDeploy_RemovedCancelPausesCompensation(t *testing.T) {
	t.Parallel()
	l, paid := newFixture(t), unknown("")
	l.start(l.runner(booking(&paid)), "booking", "b_1")
	l.run(0, booking(&paid))

	paid = &retryproof.Failure{}
	next := booking(&paid)
	next.Steps[0].Cancel = nil
	check(t, "conflicts", l.run(time.Minute, next), 1)
	check(t, "state", l.read("b_1").State, saga.Compensating)

	seat, _ := l.settle("b_1", booking(&paid)).Entry("seat", true)
	check(t, "compensation after the rollback", seat.State, saga.Done)
}

func TestDeploy_SagaIsLeftToAReleaseThatDefinesIt(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*saga.Definition){
		"renamed":      func(d *saga.Definition) { d.Name = "trip" },
		"step missing": func(d *saga.Definition) { d.Steps = d.Steps[:1] },
	} {
		l := newFixture(t)
		l.start(l.runner(booking(new(error))), "booking", "b_1")
		other := booking(new(error))
		change(&other)

		check(t, name+": conflicts during a deployment", l.run(time.Minute, other), 0)
		check(t, name+": conflicts", l.run(time.Hour, other), 1)
		check(t, name+": alerts", len(l.alarms), 1)
		check(t, name+": state", l.read("b_1").State, saga.Running)
		l.run(0, booking(new(error)))
		check(t, name+": state after the rollback", l.read("b_1").State, saga.Completed)
	}
}

// rewritingDB shows a process the sagas as a newer release might have stored them.
type rewritingDB struct {
	store.DB
	old, new string
}

func (d rewritingDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := d.DB.List(ctx, l)
	for i, row := range rows {
		rows[i] = append(store.Row{}, row...)
		for j := range row {
			rows[i][j].Text = strings.ReplaceAll(row[j].Text, d.old, d.new)
		}
	}
	return rows, err
}

func TestDeploy_UnreadableLogIsLeftAlone(t *testing.T) {
	t.Parallel()
	for _, change := range [][2]string{{`"attempts"`, `"tries"`}, {`"UNKNOWN"`, `"WAITING"`}, {`[{`, `{`}} {
		l, paid := newFixture(t), unknown("")
		r := l.runner(booking(&paid))
		l.start(r, "booking", "b_1")
		l.once(r)
		version := l.read("b_1").Version

		paid, l.store = nil, rewritingDB{l.memory, change[0], change[1]}
		l.clock.Advance(time.Minute)
		l.start(r, "booking", "b_2")
		check(t, "conflicts", l.run(time.Hour, booking(&paid)), 1)
		check(t, "version", l.read("b_1").Version, version)
		check(t, "the saga behind it", l.read("b_2").State, saga.Completed)
	}
}

func TestRetention_ClearsFinishedSaga(t *testing.T) {
	t.Parallel()
	l, paid := newFixture(t), error(&retryproof.Failure{Message: "ann@example.com"})
	l.start(l.runner(booking(&paid)), "booking", "b_1")
	l.run(0, booking(&paid))
	l.run(91*24*time.Hour, booking(&paid))

	rec := l.start(l.runner(booking(&paid)), "booking", "b_1")
	check(t, "state", rec.State, saga.Compensated)
	check(t, "error or input kept", strings.Contains(fmt.Sprint(rec), "ann@") || rec.Input != nil, false)
}

func TestDeploy_RenamedFromContinuesSagas(t *testing.T) {
	t.Parallel()
	l, renamed := newFixture(t), booking(new(error))
	l.start(l.runner(renamed), "booking", "b_1")
	renamed.Name, renamed.RenamedFrom = "trip", "booking"
	l.start(l.runner(renamed), "trip", "b_1")
	check(t, "conflicts", l.run(time.Hour, renamed), 0)
	check(t, "state", l.read("b_1").State, saga.Completed)

	l.start(l.runner(renamed), "trip", "b_2")
	l.run(0, booking(new(error)))
	check(t, "state after a rollback", l.read("b_2").State, saga.Completed)
}

type tenantKey struct{}

// Background work has none of the caller's values, and a step must not commit with the caller's transaction.
func TestAdvance_HidesCallersContextValues(t *testing.T) {
	t.Parallel()
	l := newFixture(t)
	var tenants []any
	charge := func(ctx context.Context, _ saga.Call) ([]byte, error) {
		if tenants = append(tenants, ctx.Value(tenantKey{})); len(tenants) == 1 {
			return nil, unknown("")
		}
		return nil, nil
	}
	d := saga.Definition{Name: "order", Steps: []saga.Step{{Name: "charge", Action: charge}}}
	r := l.runner(d)
	l.start(r, "order", "o_1")

	_, err := r.Advance(context.WithValue(t.Context(), tenantKey{}, "acme"), "o_1")
	check(t, "the error", err, nil)
	l.settle("o_1", d)
	check(t, "the tenant at first and in recovery", tenants[0], tenants[1])
}
