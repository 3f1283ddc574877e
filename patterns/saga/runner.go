package saga

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Runner executes stored sagas, calling their actions and compensations in order. It is safe for
// concurrent use; several runners may share a database.
type Runner struct {
	records     Records
	client      retryproof.Config
	observer    retryproof.Observer
	config      Config
	definitions map[string]Definition // by name and by former name
	control     *control.Service
}

// New validates the configuration and definitions, whose names must be unique, and adds
// [Runner.RunOnce] to the client's background work as the task "sagas". The client's database must
// have [Tables]. Runners that share a database may have different definitions; each leases only the
// sagas that it can run.
func New[Tx any](client *retryproof.Client[Tx], config Config, definitions ...Definition) (*Runner, error) {
	r := &Runner{
		records:     In(client.DB()),
		client:      client.Config(),
		observer:    client,
		control:     client.Control(),
		config:      config.withDefaults(),
		definitions: map[string]Definition{},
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
	return r, errors.Join(
		client.AddTask(retryproof.Task{Name: "sagas", RunOnce: r.RunOnce}),
		client.AddTask(retryproof.Task{Name: "sagas:stranded", RunOnce: r.findStranded, Interval: time.Minute}),
		client.AddTask(retryproof.Task{Name: "sagas:prune", RunOnce: r.prune, Interval: time.Minute}),
	)
}

func (r *Runner) prune(ctx context.Context) (int, error) {
	return store.Prune(ctx, r.records.db, r.client.Clock.Now(), Tables(), nil)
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
// bytes. s.Now defaults to the current time.
//
// An ID that contains ':' is rejected with CodeInvalid, because step "refund" of saga
// "pay_7:cancel" would share its idempotency key with compensation "refund" of saga "pay_7".
func (r *Runner) Start(ctx context.Context, s Start) (Record, error) {
	d, known := r.definitions[s.Name]
	if !known {
		return Record{}, store.Invalid(fmt.Sprintf("saga: no definition named %q; pass it to New",
			s.Name))
	}
	s.Name, s.Steps = d.Name, nil
	for _, step := range d.Steps {
		s.Steps = append(s.Steps, step.Name)
	}
	if s.Fingerprint == "" {
		s.Fingerprint = retrytype.FingerprintOf(retrytype.Text("input", string(s.Input)))
	}
	if s.Now.IsZero() {
		s.Now = r.client.Clock.Now()
	}

	if err := s.check(); err != nil {
		return Record{}, err
	}
	if strings.Contains(string(s.ID), ":") {
		return Record{}, store.Invalid("saga: Start.ID must not contain ':', the separator in the steps' idempotency keys")
	}

	var rec Record
	_, err := r.retry(ctx, Record{ID: s.ID, Name: s.Name}, func() (err error) {
		rec, err = r.records.Start(ctx, s)
		return err
	})
	if err != nil {
		return Record{}, err
	}
	if rec.Name != s.Name || !rec.Fingerprint.Same(s.Fingerprint) {
		return Record{}, retrytype.Reject(retrytype.CodeKeyReused,
			"saga: Start.ID was already used with a different saga name or input", nil)
	}
	return rec, nil
}

// Read returns a saga, or nil if it does not exist. Check [State.Final] before relying on the
// effects of its steps.
func (r *Runner) Read(ctx context.Context, id retrytype.ID) (*Record, error) {
	return r.records.Read(ctx, id)
}

// RunOnce advances up to Config.Batch sagas as far as possible. It returns the number of sagas that
// made progress: an action or compensation succeeded or was permanently rejected, or the saga's
// state changed.
func (r *Runner) RunOnce(ctx context.Context) (int, error) {
	moved := 0
	for n := 0; n < r.config.Batch && ctx.Err() == nil; n++ {
		rec, err := r.lease(ctx, "")
		if err != nil || rec == nil {
			return moved, err
		}
		_, got, err := r.advance(ctx, *rec)
		if got {
			moved++
		}
		if err != nil { // a store error would affect the other sagas too
			return moved, err
		}
	}
	return moved, nil
}

// Advance runs one saga synchronously as far as possible, for example after Start. It returns the
// current record even if the saga is backing off or leased by another runner, so check its State.
func (r *Runner) Advance(ctx context.Context, id retrytype.ID) (Record, error) {
	rec, err := r.lease(ctx, id)
	if err != nil {
		return Record{}, err
	}
	if rec == nil {
		return r.found(ctx, id)
	}

	after, _, err := r.advance(ctx, *rec)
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
	leased, err := r.lease(ctx, id)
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

	rec := *leased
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

	next.Until = time.Time{}
	after, held, err := r.save(ctx, rec, next)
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
	rec, err := r.records.Read(ctx, id)
	if err != nil {
		return Record{}, err
	}
	if rec == nil {
		return Record{}, retrytype.Reject(retrytype.CodeNotFound, "saga: not found", nil)
	}
	return *rec, nil
}

// lease acquires the saga with the given ID, or any due saga if id is empty, under a new lease
// token. It returns nil if none is available. If the store's response is lost, no step runs and the
// lease expires.
func (r *Runner) lease(ctx context.Context, id retrytype.ID) (*Record, error) {
	now := r.client.Clock.Now()
	l := leaseRequest{
		Check:     r.canRun,
		ID:        id,
		Owner:     "saga-" + entropy.Token(r.client.Rand),
		Now:       now,
		Until:     now.Add(r.config.Lease),
		ClockSkew: r.client.ClockSkew,
	}

	ctx, cancel := r.client.Clock.WithTimeout(ctx, r.config.WriteTimeout)
	defer cancel()
	return r.records.lease(ctx, l)
}

// save replaces the stored saga rec with next. It retries an unacknowledged COMMIT and uses
// Record.SavedBy to detect whether the first write committed. held is false if another runner owns
// the saga; the caller must then stop.
func (r *Runner) save(ctx context.Context, rec, next Record) (after Record, held bool, err error) {
	ctx, cancel := r.client.Clock.WithTimeout(context.WithoutCancel(ctx), r.config.WriteTimeout)
	defer cancel()

	next.NextAt = next.NextAt.Truncate(clock.Precision)
	next.Until = next.Until.Truncate(clock.Precision)
	s := saveRequest{
		ID:      rec.ID,
		Owner:   rec.Owner,
		Version: rec.Version,
		Now:     r.client.Clock.Now(),
		State:   next.State,
		Log:     next.Log,
		Reason:  next.Reason,
		NextAt:  next.NextAt,
		Until:   next.Until,
	}

	var moved bool
	lost, err := r.retry(ctx, rec, func() (err error) {
		moved, err = r.records.save(ctx, s)
		return err
	})
	if err == nil && !moved && lost {
		moved, err = r.committed(ctx, rec)
	}
	if err != nil {
		return rec, false, &retrytype.Error{
			Code:       retrytype.CodeUnknown,
			RetryAfter: time.Second,
			Message:    "saga: cannot save the saga's progress to the database",
			Hint:       "the saga will resume from its last saved step after its lease expires",
			Err:        err,
		}
	}

	if !moved {
		r.observe(ObservedFenced, rec, Entry{})
		return rec, false, nil
	}

	next.Version, next.SavedBy, next.UpdatedAt = rec.Version+1, rec.Owner, s.Now
	if !s.keepsLease() {
		next.Owner, next.Until = "", time.Time{}
	}
	return next, true, nil
}

// committed rereads the saga and reports whether its latest write is the one that replaced rec,
// whose COMMIT was not acknowledged.
func (r *Runner) committed(ctx context.Context, rec Record) (bool, error) {
	var found *Record
	_, err := r.retry(ctx, rec, func() (err error) {
		found, err = r.records.Read(ctx, rec.ID)
		return err
	})
	if err != nil || found == nil || found.Version != rec.Version+1 || found.SavedBy != rec.Owner {
		return false, err
	}
	r.observe(ObservedReadBack, rec, Entry{})
	return true, nil
}

// retry calls attempt, a read or write of rec, and repeats it after write conflicts and unknown
// outcomes. lost reports whether any outcome was unknown, in which case an earlier try may have
// committed.
func (r *Runner) retry(ctx context.Context, rec Record, attempt func() error) (lost bool, err error) {
	const retries = 4
	err = backoff.Retry(ctx, r.client.Clock, r.client.Rand, retries, attempt, func() {
		lost = true
		r.observe(ObservedLostCommit, rec, Entry{})
	})
	return lost, err
}

func (r *Runner) observe(what string, rec Record, e Entry) {
	r.observer.Observe(retryproof.Observation{
		Component: "saga",
		Name:      rec.Name,
		Event:     what,
		ID:        cmp.Or(e.Key, string(rec.ID)),
	})
}
