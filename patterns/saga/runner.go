package saga

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Runner executes stored sagas, calling their actions and compensations in order. It is safe for
// concurrent use; several runners may share a database.
type Runner struct {
	db          store.DB
	client      *scheduler.Scheduler
	observer    retryproof.Observer
	config      Config
	definitions map[string]Definition                // by name and by former name
	queues      map[string]*scheduler.Queue[sagaRow] // by the same names
	control     *control.Service
}

// New validates the configuration and definitions, whose names must be unique, and adds each to the
// client's background work as the task "saga:<name>". The client's database must
// have [Tables]. Runners that share a database may have different definitions; each leases only the
// sagas that it can run.
func New[Tx any](client *retryproof.Client[Tx], config Config, definitions ...Definition) (*Runner, error) {
	r := &Runner{
		db:          client.DB(),
		client:      client.Control().Scheduler,
		observer:    client,
		control:     client.Control(),
		config:      config.withDefaults(),
		definitions: map[string]Definition{},
		queues:      map[string]*scheduler.Queue[sagaRow]{},
	}
	if config.Alert == nil {
		r.config.Alert = r.logAlarm
	}

	errs := []error{r.config.validate()}
	for _, d := range definitions {
		errs = append(errs, d.Validate())
		names := slices.Compact([]string{d.Name, cmp.Or(d.RenamedFrom, d.Name)})
		d.Name, d.Steps = cmp.Or(d.RenamedFrom, d.Name), slices.Clone(d.Steps)
		for _, name := range names {
			if _, existing := r.definitions[name]; existing {
				errs = append(errs, fmt.Errorf("saga: two definitions have the name %q", name))
			}
			r.definitions[name] = d
		}
	}

	if len(definitions) == 0 {
		errs = append(errs, errors.New("saga: New requires at least one saga Definition"))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(r.definitions)) {
		r.addQueue(name)
	}
	return r, errors.Join(
		client.AddTask(retryproof.Task{Name: "sagas:stranded", RunOnce: r.findStranded, Interval: time.Minute}),
		client.AddTask(retryproof.Task{Name: "sagas:prune", RunOnce: r.prune, Interval: time.Minute}),
	)
}

const (
	// writeTimeout limits one write of a saga's progress, with its retries.
	writeTimeout = 5 * time.Second

	// writeMargin is how long a lease outlasts a short call, to store its outcome.
	writeMargin = time.Second
)

func (r *Runner) addQueue(name string) {
	calls := time.Duration(2 * len(r.definitions[name].Steps)) // every action and its compensation
	q := &scheduler.Queue[sagaRow]{
		Scheduler:   r.client,
		Table:       sagas,
		Name:        name,
		Timeout:     calls * (r.config.CallTimeout + 2*writeTimeout),
		Backoff:     backoff.Doubling{Min: r.config.MinBackoff, Max: r.config.MaxBackoff},
		Concurrency: r.config.Concurrency,
		Fixed:       true,
		Skip:        func(row *sagaRow) bool { return r.canRun(row) != nil },
		Run: func(ctx context.Context, row *sagaRow) scheduler.Result {
			_, moved, err := r.advance(ctx, row)
			return scheduler.Result{Succeeded: moved, Err: err}
		},
		Abandon: func(ctx context.Context, row *sagaRow, actor, reason string) error {
			_, err := r.Cancel(ctx, row.ID, "canceled by "+actor+": "+reason)
			return err
		},
	}
	q.Add("saga:"+name, 2*time.Second)
	r.queues[name] = q
}

func (r *Runner) prune(ctx context.Context) (int, error) {
	return store.Prune(ctx, r.db, r.client.Clock.Now(), Tables(), nil)
}

func (r *Runner) logAlarm(ctx context.Context, a Alarm) {
	r.client.Logger.ErrorContext(ctx, "saga needs an operator", "id", a.Saga.ID, "step", a.Entry.Step, "error", a.Cause)
}

// Start stores a new saga for a [Runner] to execute. A retry with the same ID, name and fingerprint
// returns the existing saga. A different name or fingerprint is rejected with CodeKeyReused. After
// an error with an unknown outcome, the saga may have been stored and may run; retry with the same
// ID.
//
// s.Fingerprint defaults to a hash of the input; set it if equivalent inputs can have different
// bytes.
//
// An ID that contains ':' is rejected with CodeInvalid, because step "refund" of saga
// "pay_7:cancel" would share its idempotency key with compensation "refund" of saga "pay_7".
func (r *Runner) Start(ctx context.Context, s Start) (rec Record, err error) {
	err = r.retry(ctx, Record{ID: s.ID, Name: s.Name}, func() (err error) {
		rec, err = r.StartIn(ctx, r.db, s)
		return err
	})
	return rec, err
}

// StartIn is like [Runner.Start] in your own transaction. tx is the result of store.Transactor.Within.
func (r *Runner) StartIn(ctx context.Context, tx store.DB, s Start) (Record, error) {
	d, known := r.definitions[s.Name]
	if !known {
		return Record{}, store.Invalid(fmt.Sprintf("saga: no definition named %q; pass it to New", s.Name))
	}
	if err := s.check(); err != nil {
		return Record{}, err
	}

	now := r.client.Clock.Now()
	row := sagaRow{service: r.client.Service, log: []byte("[]"), item: scheduler.Item{NextAt: now}, Record: Record{
		ID:          s.ID,
		Name:        d.Name,
		Fingerprint: cmp.Or(s.Fingerprint, retrytype.FingerprintOf(retrytype.Text("input", string(s.Input)))),
		Input:       s.Input,
		State:       Running,
		Version:     1,
		CreatedAt:   now,
		UpdatedAt:   now,
	}}
	for _, step := range d.Steps {
		row.steps += step.Name + " "
	}

	defer r.control.WakeAfterCommit(ctx, r.queues[d.Name].Wake())
	return store.UpdateResult(ctx, store.Named(tx, "saga.start"), now, func(tx *store.Tx) (Record, error) {
		if sagas.GetFresh(tx, store.S(s.ID)) == nil {
			sagas.Save(tx, &row, now)
		}

		rec, err := sagas.Get(tx, store.S(s.ID)).record()
		if rec.Name != row.Name || !rec.Fingerprint.Same(row.Fingerprint) {
			err = retrytype.Reject(retrytype.CodeKeyReused, "saga: Start.ID was already used with a different saga name or input", nil)
		}
		return *rec, err
	})
}

// Read returns a saga, or nil if it does not exist. Check [State.Final] before relying on the
// effects of its steps.
func (r *Runner) Read(ctx context.Context, id retrytype.ID) (*Record, error) {
	return Read(ctx, r.db, id)
}

// RunOnce advances one batch of due sagas of each definition, concurrently and as far as possible. It
// returns the number of sagas that it attempted.
func (r *Runner) RunOnce(ctx context.Context) (attempted int, err error) {
	for _, name := range slices.Sorted(maps.Keys(r.queues)) {
		n, failed := worker.Once(ctx, r.client.Clock, r.queues[name].RunOnce)
		attempted, err = attempted+n, errors.Join(err, failed)
	}
	return attempted, err
}

// Advance runs one saga synchronously as far as possible, for example after Start. It returns the
// current record even if the saga is backing off or leased by another runner, so check its State.
func (r *Runner) Advance(ctx context.Context, id retrytype.ID) (Record, error) {
	row, err := r.lease(ctx, id, false)
	if err != nil {
		return Record{}, err
	}
	if row == nil {
		return r.found(ctx, id)
	}

	q := r.queues[row.Name]
	defer q.Renew(ctx, row, q.Timeout)()
	after, _, err := r.advance(ctx, row)
	if err == nil && after.Owner != "" { // another runner took over
		return r.found(ctx, id)
	}
	return after, err
}

// Cancel starts compensation of a running saga, for example on an operator's request or a timeout.
// A saga that is already compensating or compensated is returned unchanged.
//
// It fails with CodeInProgress, and has no effect, while another runner holds the saga's lease, or
// while a step without a compensation has an unknown outcome; retry later. It fails with
// CodePermanent if the saga is COMPLETED.
func (r *Runner) Cancel(ctx context.Context, id retrytype.ID, reason string) (Record, error) {
	leased, err := r.lease(ctx, id, true)
	if err != nil {
		return Record{}, err
	}
	if leased == nil {
		rec, err := r.found(ctx, id)
		if err != nil {
			return rec, err
		}
		return rec, cancelError(rec)
	}

	rec := leased.Record
	next := rec
	var rejection error
	if rec.State == Running {
		if step := inDoubt(r.definitions[rec.Name], rec); step != "" {
			rejection = inProgress("saga: cannot cancel yet: step " + step + " has an unknown outcome and no compensation")
		} else {
			next.State, next.NextAt = Compensating, r.client.Clock.Now()
			next.Reason = clip.Text(reason, clip.Reason)
		}
	}

	defer r.queues[rec.Name].Wake().Notify()
	next.Owner = ""
	after, held, err := r.save(ctx, rec, next, nil)
	if err != nil || rejection != nil {
		return after, errors.Join(err, rejection)
	}
	if !held {
		// An unacknowledged write may have committed before another runner took over, so only
		// the stored state shows whether the saga was canceled.
		current, err := r.found(ctx, id)
		if err != nil {
			return rec, &retrytype.Error{
				Code:    retrytype.CodeUnknown,
				Message: "saga: cannot confirm whether the saga was canceled",
				Hint:    "call Runner.Cancel again with the same saga ID",
				Err:     err,
			}
		}
		return current, cancelError(current)
	}

	if rec.State == Running {
		r.observe(ObservedCompensating, after, Entry{})
	}
	return after, nil
}

// cancelError returns the error for a Cancel call that could not get or keep the saga's lease. It
// is nil if the saga is already compensating or compensated.
func cancelError(rec Record) error {
	switch rec.State {
	case Compensating, Compensated:
		return nil
	case Completed:
		return retrytype.Reject(retrytype.CodePermanent, "saga: cannot cancel a completed saga", nil)
	default:
		return inProgress("saga: cannot cancel the saga: another worker holds its lease, or this release cannot run it")
	}
}

func inProgress(message string) error {
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeInProgress,
		Message:    message,
		RetryAfter: time.Second,
	}
}

func (r *Runner) found(ctx context.Context, id retrytype.ID) (Record, error) {
	rec, err := Read(ctx, r.db, id)
	if err != nil {
		return Record{}, err
	}
	if rec == nil {
		return Record{}, retrytype.Reject(retrytype.CodeNotFound, "saga: not found", nil)
	}
	return *rec, nil
}

// lease acquires a saga, and returns it with the NextAt that it had before. It returns nil if the saga
// is leased, this runner cannot run it or, unless early is set, it is not due.
func (r *Runner) lease(ctx context.Context, id retrytype.ID, early bool) (*sagaRow, error) {
	ctx, cancel := r.client.Clock.WithTimeout(ctx, writeTimeout)
	defer cancel()

	seen, err := sagas.Find(ctx, r.db, store.S(id))
	if seen == nil || seen.State.Final() || r.canRun(seen) != nil || !early && seen.item.NextAt.After(r.client.Clock.Now()) {
		return nil, err
	}

	row, err := r.queues[seen.Name].Acquire(ctx, store.S(id))
	if row == nil {
		return nil, err
	}
	_, err = row.record()
	row.NextAt = seen.item.NextAt
	return row, err
}

// save replaces the stored saga rec with next. It extends the lease, or releases it if next has no
// Owner; cause is then the error that operators see. It retries an unacknowledged COMMIT. held is false
// if another runner owns the saga; the caller must then stop.
func (r *Runner) save(ctx context.Context, rec, next Record, cause error) (after Record, held bool, err error) {
	ctx, cancel := r.client.Clock.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()

	next.Version, next.UpdatedAt = rec.Version+1, r.client.Clock.Now()
	if next.NextAt = next.NextAt.Truncate(clock.Precision); next.State.Final() {
		next.Owner = ""
	}
	log, err := EncodeLog(next.Log)
	if err != nil {
		return rec, false, err
	}

	now, lease := next.UpdatedAt, scheduler.Lease(r.config.CallTimeout+writeMargin)
	write := func(tx *store.Tx) (event string, _ error) { //nolint:unparam // store.UpdateResult needs this signature
		row := sagas.Get(tx, store.S(rec.ID))
		switch {
		case row == nil:
			return ObservedFenced, nil
		case row.savedBy == rec.Owner && row.Version == next.Version && (next.Owner == "" || row.item.Owner == rec.Owner):
			return ObservedReadBack, nil
		case row.item.Owner != rec.Owner || row.Version != rec.Version:
			return ObservedFenced, nil

		case next.State.Final():
			row.ended = now
			row.item.Finish()
		case next.Owner == "":
			row.item.Release(now, next.NextAt, cause)
		default:
			row.item.Extend(now.Add(lease))
		}
		row.Record, row.log, row.savedBy = next, log, rec.Owner
		sagas.Save(tx, row, now)
		return "", nil
	}

	var event string
	err = r.retry(ctx, rec, func() (err error) {
		event, err = store.UpdateResult(ctx, store.Named(r.db, "saga.save"), now, write, sagas.At(store.S(rec.ID)))
		return err
	})
	if err != nil {
		return rec, false, &retrytype.Error{
			Code:       retrytype.CodeUnknown,
			RetryAfter: time.Second,
			Message:    "saga: cannot save the saga's progress to the database",
			Hint:       "the saga will resume from its last saved step after its lease expires",
			Err:        err,
		}
	}

	if event != "" {
		r.observe(event, rec, Entry{})
	}
	if event == ObservedFenced {
		return rec, false, nil
	}
	return next, true, nil
}

// retry calls attempt, a write of rec, and repeats it after write conflicts and unknown outcomes.
func (r *Runner) retry(ctx context.Context, rec Record, attempt func() error) error {
	const retries = 4
	return backoff.Retry(ctx, r.client.Clock, r.client.Rand, retries, attempt, func() { r.observe(ObservedLostCommit, rec, Entry{}) })
}

func (r *Runner) observe(what string, rec Record, e Entry) {
	r.observer.Observe(retryproof.Observation{
		Component: "saga",
		Name:      rec.Name,
		Event:     what,
		ID:        cmp.Or(e.Key, string(rec.ID)),
	})
}
