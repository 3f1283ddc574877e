package exhaustive

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/buffered"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var errFault = errors.New("injected fault")

// A process is one replica of the application.
type process struct {
	w       *world
	release release
	dead    bool // it has crashed, so nothing that its code still does has any effect
	frozen  bool

	// superseded reports that its record was erased, and stored as a new request, while it was frozen.
	superseded bool

	// predatesStop reports that an operator has given up while it was frozen in an attempt.
	predatesStop bool

	// touched reports that it has used the database, the provider or its client since the point stoppedAt.
	stoppedAt int
	touched   bool

	client *retryproof.Client[store.DB]
	op     *retryproof.Runner[store.DB, string, string, string]
	job    *retryproof.Job[store.DB, string]
	tasks  []extend.Task
}

func (w *world) newProcess(r release) *process {
	p := &process{w: w, release: r}
	p.client = must(retryproof.New(&connection{w.store, p}, retryproof.Config{
		Service: "shop",
		Clock:   processClock{w.clock, p},
		Rand:    w,
		Logger:  slog.New(slog.DiscardHandler),
	}))

	if r.repeat == job {
		work := func(ctx context.Context, in string) error {
			_, err := p.call(ctx, "", in)
			return err
		}
		p.job = must(retryproof.DefineJob(p.client, "pay", work, retryproof.JobConfig{MaxAttempts: copies}))
	} else {
		p.op = must(retryproof.Define(p.client, "pay", p.operation()))
	}
	p.tasks = extend.Tasks(p.client)
	return p
}

func (p *process) operation() retryproof.Operation[store.DB, string, string, string] {
	op := retryproof.Operation[store.DB, string, string, string]{
		Call:      p.call,
		Repeat:    retryproof.Never(),
		SendsOnce: true,
		Reference: func(reply string) string { return reply },
		Commit:    p.commit,
	}

	switch p.release.repeat {
	case within:
		op.Repeat = retryproof.Within(window)
	case upTo:
		op.Repeat = retryproof.UpTo(copies)
	case freely:
		op.Repeat = retryproof.Freely(copies)
		op.Abort = p.abort
	}
	if p.release.search != noSearch {
		op.Lookup = p.search
	}
	if p.release.search == withLag {
		op.SearchLag = lag
	}
	return op
}

// A receipt is the application's own row. It lists the reply of each Commit that has committed, and aborted
// for each such Abort.
type receipt struct{ caller, replies string }

var receipts = store.NewTable("receipts", func(r *receipt, c *store.Columns) {
	store.Text(c, "caller", &r.caller)
	c.Key()
	store.Text(c, "replies", &r.replies)
})

func addReceipt(ctx context.Context, db store.DB, caller, reply string) error {
	return db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		row := receipt{caller: caller, replies: reply}
		if earlier := receipts.Get(tx, store.S(caller)); earlier != nil {
			row.replies = earlier.replies + " " + reply
		}
		receipts.Put(tx, &row)
		return nil
	}})
}

// commit is the application's Operation.Commit. It fails after its write, which must then roll back.
func (p *process) commit(ctx context.Context, db store.DB, caller, reply string) (string, error) {
	if err := addReceipt(ctx, db, caller, reply); err != nil {
		return "", err
	}

	menu := []fault{failedHook}
	if p.release.repeat == freely { // under any other rule, only a fix of Commit could end the work
		menu = append(menu, brokenHook)
	}
	if p.w.had[brokenHook] > 0 || !p.dead && p.w.pickOf(menu...) != "" {
		return "", errFault
	}
	return reply, nil
}

const aborted = "aborted"

// abort is the application's Operation.Abort, which also fails after its write.
func (p *process) abort(ctx context.Context, db store.DB, caller string, _ *retryproof.Failure) error {
	if err := addReceipt(ctx, db, caller, aborted); err != nil {
		return err
	}
	if !p.dead && p.w.pickOf(failedHook) != "" {
		return errFault
	}
	return nil
}

func (p *process) console() *admin.Admin { return admin.New(p.client) }

// runTask runs one turn of a background task, if the process has it.
func (p *process) runTask(name string) (int, error) {
	for i := range p.tasks {
		if p.tasks[i].Name == name {
			return p.tasks[i].RunOnce(context.Background())
		}
	}
	return 0, nil
}

// step runs one turn of a background task, and returns how much it has done.
func (p *process) step(name string) int {
	n, _ := p.runTask(name) // faults cause errors, and only the books judge
	return n
}

// storeResults runs the task that stores waiting results, until a turn of it has no error.
func (p *process) storeResults() {
	for !p.dead {
		if _, err := p.runTask("results:pay"); err == nil {
			return
		}
		p.w.clock.Advance(time.Second) // a failure makes the result wait
	}
}

// mayStop is a point at which the process can crash or freeze. latest is the fault that it has just had.
func (p *process) mayStop(latest fault) {
	p.stoppedAt, p.touched = p.w.point+1, false
	switch p.w.pick(func() []fault { return p.stops(latest) }) {
	case crash:
		p.dead = true
		p.w.noteStop()
	case shortStall:
		p.freeze(1)
	case longStall:
		p.freeze(maxAttempts)
	}
}

// stops returns the ways in which p can stop now, without a crash that another sequence has too.
//
// A crash erases what the process has learned. So after a search it equals a crash before that. After a
// fault that changes only what the process learns, it equals a crash without that fault, or before the call.
func (p *process) stops(latest fault) []fault {
	w := p.w
	state := crashState{p, w.changes, w.bank.sent, w.clock.Now()}
	repeated := state == w.crashOffered
	w.crashOffered = state

	if repeated || slices.Contains([]fault{lostReply, resent, lostAck, lostRequest, noEffect}, latest) {
		return []fault{shortStall, longStall}
	}
	return []fault{crash, shortStall, longStall}
}

// A crashState changes whenever a crash would leave something else behind.
type crashState struct {
	p              *process
	commits, calls int
	at             time.Time
}

// dropIdleStalls is called when p has finished a request or a turn. If it has done nothing since it could
// last freeze, then it would do nothing after resuming, so the crash at that point covers both stalls.
func (p *process) dropIdleStalls() {
	w := p.w
	if p.touched || !slices.Contains(w.options, injection{p.stoppedAt, crash}) {
		return
	}
	w.options = slices.DeleteFunc(w.options, func(in injection) bool {
		return in.point == p.stoppedAt && in.fault != crash
	})
}

// freeze lets another process make up to the given number of attempts before p goes on.
func (p *process) freeze(attempts int) {
	w := p.w
	w.noteStop()
	if w.process == p {
		w.process = w.newProcess(p.release)
	}

	running, restarts, known := w.running, w.restarts, w.bank.all()
	w.running, p.frozen = nil, true
	w.frozen++
	givenUpAt := w.givenUpAt
	w.run(attempts)
	w.frozen--
	p.superseded = w.restarts > restarts
	p.predatesStop = p.predatesStop || w.givenUpAt != givenUpAt
	w.running, p.frozen = running, false

	// If the record is lost, p may store it again, but knows nothing of the calls that others have made.
	w.excuseIfLost(slices.DeleteFunc(w.bank.all(), func(r *request) bool { return slices.Contains(known, r) }))

	w.stir()
	w.note("the frozen process resumes")
}

// processClock keeps the goroutines of a process from running concurrently.
type processClock struct {
	*clocktest.Clock
	p *process
}

func (c processClock) Go(f func()) {
	if w := c.p.w; w.running != nil { // f may be the poller of Ensure
		w.spawn(&coroutine{p: c.p}, f)
		return
	}
	f()
}

// AfterFunc never calls f. Its users renew leases, mark calls that hang and watch for stops, and a call here takes time
// only if it times out or its process is frozen.
func (processClock) AfterFunc(time.Duration, func()) (stop func() bool) {
	return func() bool { return true }
}

func (c processClock) Wait(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	if c.p.w.running == nil {
		panic("the library waits for another goroutine, and only Ensure can do that in this test")
	}
	c.p.w.running.yield(ctx)
}

func (c processClock) Sleep(ctx context.Context, d time.Duration) error {
	if c.p.dead {
		return errFault
	}
	return c.Clock.Sleep(ctx, d)
}

// A commit is an entry in the database's log, from which a failover can undo it.
type commit struct {
	undo     []store.Write
	ofRecord bool

	// standby reports that a failover may go back to just before this commit.
	standby bool
}

// connection is a process's view of the database. It logs each commit, and injects faults into those
// that change the record.
type connection struct {
	*memory.Store
	p *process
}

func (c *connection) Lineage() string {
	w := c.p.w
	c.p.touched = true
	return core.NewLineage(strconv.Itoa(1+w.had[failover]), int64(w.moves))
}

func (c *connection) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	c.p.touched = true
	return c.Store.Read(ctx, keys...)
}

func (c *connection) List(ctx context.Context, list store.List) ([]store.Row, error) {
	c.p.touched = true
	return c.Store.List(ctx, list)
}

func (c *connection) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &c.Instance, op, func(ctx context.Context) (store.Session, error) {
		return session{c.Session(), c}, c.check(ctx)
	})
}

func (c *connection) Transact(ctx context.Context, _ store.TxOptions, fn func(context.Context, store.DB) error) error {
	if err := c.check(ctx); err != nil {
		return err
	}

	// No other process runs during a transaction, so its reads need no check.
	run := func(tx store.DB) error { return fn(store.ContextWithTx(ctx, c.Store, tx), tx) }
	return buffered.Transact(c.Store, &c.Instance, run, func(_ map[store.Key]store.Row, writes []store.Write) error {
		return c.commit(ctx, writes)
	})
}

func (c *connection) check(ctx context.Context) error {
	c.p.touched = true
	if c.p.dead {
		return store.Unavailable(errFault)
	}
	if err := context.Cause(ctx); err != nil {
		return store.Unavailable(err)
	}
	return nil
}

func (c *connection) commit(ctx context.Context, writes []store.Write) error {
	if err := c.check(ctx); err != nil || len(writes) == 0 {
		return err
	}

	w := c.p.w
	ofRecord := slices.ContainsFunc(writes, func(write store.Write) bool { return write.Key.Table.Name == "operations" })
	var f fault
	if ofRecord {
		f = w.pickOf(failedCommit, lostAck)
	}
	if f == failedCommit {
		return store.Unavailable(errFault)
	}

	undo := make([]store.Write, len(writes))
	for i, write := range writes {
		undo[i] = store.Write{Key: write.Key, Row: must(c.Session().Read(ctx, []store.Key{write.Key}))[0]}
	}
	if err := c.Session().Write(ctx, writes); err != nil {
		return err
	}
	w.log = append(w.log, commit{undo: undo, ofRecord: ofRecord, standby: ofRecord && !w.quiet && !w.foregone})

	if slices.ContainsFunc(writes, func(write store.Write) bool { return write.Key.Table != control.Actions.Schema }) {
		w.changes++
	}
	if ofRecord {
		w.version++
		w.noteWrite()
		w.shown = nil
		w.note("the record is written")
		c.p.mayStop(f)
	}
	if f == lostAck || c.p.dead {
		return store.Unconfirmed(errFault)
	}
	return nil
}

type session struct {
	store.Session
	c *connection
}

func (s session) Write(ctx context.Context, writes []store.Write) error {
	return s.c.commit(ctx, writes)
}
