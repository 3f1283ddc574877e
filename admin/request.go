package admin

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// Request is the stored record of the request with one idempotency key. For [retryproof.Once] and
// HTTP routes that run in a single transaction, only ID, State, Caller, ExpiresAt and Result are
// stored. It also describes other unfinished work, such as a message, which has no State.
type Request struct {
	ID        retrytype.ID    `json:"id"`
	State     retrytype.State `json:"state,omitempty"`
	Caller    string          `json:"caller"`
	Operation string          `json:"operation,omitempty"`
	Endpoint  string          `json:"endpoint,omitempty"`
	Key       retrytype.Key   `json:"key,omitempty"`

	// Job reports work of [retryproof.DefineJob]. Endpoint and Key are empty if it was started without a key.
	Job bool `json:"job,omitempty"`

	// SagaStatus is set instead of State for a saga; see [Saga]. SagaID is set for a saga's steps and undos.
	SagaStatus string       `json:"saga_status,omitempty"`
	SagaID     retrytype.ID `json:"saga_id,omitempty"`

	// Queue identifies the queue of unfinished work, such as "operation/charge", and Paused reports
	// whether an operator has paused it. They are set by [Admin.Work] and [Admin.Request].
	Queue  string `json:"queue,omitempty"`
	Paused bool   `json:"paused,omitempty"`

	// Stage names the one list of [Admin.Work] that the work belongs to.
	Stage string `json:"stage,omitempty"`

	// Actions lists what an operator can do with the work now. MayDuplicate reports that [CallAgain]
	// could take effect in addition to an earlier call.
	Actions      []Kind `json:"actions,omitempty"`
	MayDuplicate bool   `json:"may_duplicate,omitempty"`

	// Early reports that [Retry] would run the work before its scheduled time, and so needs Command.Force.
	Early bool `json:"early,omitempty"`

	// Outcomes lists the states that [Resolve] can record now, unless a lookup contradicts them.
	// If the provider's own reply is already saved, SUCCEEDED replaces it, and so needs Command.Force.
	Outcomes []retrytype.State `json:"outcomes,omitempty"`

	// TooEarlyUntil is set while the last call may still take effect, or not be visible at the provider.
	// Actions and Outcomes omit what must wait for that.
	TooEarlyUntil time.Time `json:"too_early_until,omitzero"`

	// CannotCallAgain is why [CallAgain] is not offered for held, unknown or failed work, unless it is
	// only too early.
	CannotCallAgain string `json:"cannot_call_again,omitempty"`

	// OneAtATime lists the actions that this work accepts only as the single target of a [Command].
	OneAtATime []Kind `json:"one_at_a_time,omitempty"`

	// Reason is one sentence on why the work has not succeeded.
	Reason string `json:"reason,omitempty"`

	// NextStep is what the library does next with an unfinished job or operation, such as "make the first
	// call", and NextStepReason is why. They are for display, and empty while an attempt is running.
	// NextStepAt is the earliest time of that step, or zero if it waits for an operator or a client.
	NextStep       string    `json:"next_step,omitempty"`
	NextStepAt     time.Time `json:"next_step_at,omitzero"`
	NextStepReason string    `json:"next_step_reason,omitempty"`

	// Held reports that the call is not made because the database may have lost commits.
	Held bool `json:"held,omitempty"`

	// Unreadable reports that the release which made the last attempt could not read the stored work,
	// as after a change to the type of its input.
	Unreadable bool `json:"unreadable,omitempty"`

	// Owed reports that a saga's undo has ended without success. It stays in the stage "failed", and does
	// not expire, until [CallAgain] or [DismissFailure].
	Owed bool `json:"owed,omitempty"`

	// ProviderKey is the idempotency key that any call sends to the provider. Search the provider's
	// records for it to find the call. It is empty for a job, and for a saga and its Tx and Sleep steps.
	ProviderKey string `json:"provider_key,omitempty"`

	// Reference is the ID that the external provider assigned to the call, such as a charge ID. It
	// is empty until the outcome is recorded.
	Reference string `json:"reference,omitempty"`

	// Attempts counts the attempts, except for the one that [retryproof.Runner.Do] makes first.
	Attempts int `json:"attempts"`

	LastError string `json:"last_error,omitempty"`

	// ReplySaved reports that the provider's reply is stored but not yet applied, because the
	// operation's Commit or Abort function failed.
	ReplySaved bool `json:"reply_saved,omitempty"`

	CreatedAt     time.Time `json:"created_at,omitzero"`
	FirstCallAt   time.Time `json:"first_call_at,omitzero"`   // zero for work that was never attempted
	NextAttemptAt time.Time `json:"next_attempt_at,omitzero"` // zero for an operation that gets no further attempt
	FinishedAt    time.Time `json:"finished_at,omitzero"`
	ExpiresAt     time.Time `json:"expires_at,omitzero"` // when the stored input and result expire

	// Summary is the start of the stored input on one line, such as "to: ann@example.com · order: 7".
	// It is set in lists, and left out when a Request is printed or logged.
	Summary string `json:"summary,omitempty"`

	// Input, Result and Evidence are set only by [Admin.Request], not in lists. Input and Result
	// are formatted for display: binary data is quoted, and text is cut at 16 KiB.
	Input    string     `json:"input,omitempty"`
	Result   string     `json:"result,omitempty"`
	Evidence []Evidence `json:"evidence,omitempty"`

	// UncommittedReply is set by [Admin.Request] for the undo of a step that was resolved as FAILED after
	// its call had succeeded. It is that call's reply, if it could be saved.
	UncommittedReply string `json:"uncommitted_reply,omitempty"`

	// Saga is set by [Admin.Request] if the record belongs to a saga. Input is then the saga's state.
	Saga *Saga `json:"saga,omitempty"`
}

// Evidence is an entry in the history of an operation, such as an operator's decision on its
// outcome, or a provider report that contradicts the stored outcome. An operation that finished on
// its first attempt normally has no entries.
type Evidence struct {
	// Kind is "resolution" (the outcome was decided), "conflict" (a [Conflict] was raised), "alert"
	// (an operator was alerted to an unknown outcome) or "action" (an operator acted without
	// deciding the outcome). For unfinished work, [Admin.Request] adds the last 10 attempts as "attempt",
	// each with its error if it has ended.
	Kind string `json:"kind"`
	// Actor identifies who caused the entry, such as an operator, a recovery attempt or a
	// provider's report.
	Actor  string    `json:"actor"`
	Detail string    `json:"detail"`
	At     time.Time `json:"at"`
}

// requestOfOperation converts a stored record to a Request for a list, without its input, result and
// history.
func (a *Admin) requestOfOperation(rec *engine.Record) Request {
	r := Request{
		ID:          rec.ID,
		State:       rec.PublicState(),
		Caller:      rec.Scope.Caller,
		Operation:   rec.Name,
		Endpoint:    rec.Scope.Endpoint,
		Key:         rec.Scope.Key,
		Job:         rec.Job,
		Held:        rec.Held,
		Unreadable:  unreadable(rec),
		ProviderKey: a.providerKeyOf(rec),
		Reference:   rec.Reference,
		Attempts:    rec.Tries,
		LastError:   rec.LastError(),
		ReplySaved:  rec.SavedReply != nil,
		CreatedAt:   rec.CreatedAt,
		ExpiresAt:   rec.ExpiresAt,
	}
	neverAttempted := rec.API == engine.APIStart && rec.Tries == 0 && rec.Calls == 0
	if rec.State != engine.Scheduled && !neverAttempted {
		r.FirstCallAt = rec.FirstCallAt
	}
	if rec.Owed() {
		r.Owed, r.ExpiresAt = true, time.Time{} // an undo that has not succeeded does not expire
	}
	if rec.API != engine.APIOnce {
		a.advise(&r, rec)
	}

	if rec.Job && strings.HasPrefix(r.Endpoint, engine.KeylessEndpoint(rec.Service)) {
		r.Endpoint, r.Key = "", "" // the library has made these up
	}
	if rec.SagaStatus != "" {
		showSagaStatus(&r, rec)
	} else if at, ofSaga := positionOf(rec); ofSaga {
		r.SagaID = a.service.IDs.OfStep(rec.Scope, at.Saga)
	}
	return r
}

// providerKeyOf returns the idempotency key that rec's call sends to its provider. It returns "" for
// work that is given no key: a job, a saga itself, or a step that only writes or sleeps. An operator
// would search the provider for such a key in vain, and conclude that nothing was charged.
func (a *Admin) providerKeyOf(rec *engine.Record) string {
	if rec.Job || rec.SagaStatus != "" {
		return ""
	}
	if at, ofSaga := positionOf(rec); ofSaga && !at.IsCall(at.Step) {
		return ""
	}
	// If a step's input was erased, only its definition shows that it makes no call.
	if op := a.service.Operation(rec.Name); op != nil && op.Local {
		return ""
	}
	return rec.ProviderKey()
}

// Request returns a request with its input, result and history, or CodeNotFound. id may also be the key
// that was sent to the provider.
func (a *Admin) Request(ctx context.Context, id retrytype.ID) (Request, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	rec, err := a.service.IDs.Find(ctx, a.service.DB, id)
	if err != nil {
		return Request{}, err
	}
	if rec == nil {
		return a.otherRequest(ctx, id)
	}

	id = rec.ID // the argument may have been the provider's key
	r := a.requestOfOperation(rec)
	r.Input, r.Result = codec.Display(rec.Input), codec.Display(rec.Result)
	if rec.API == engine.APIOnce {
		return r, nil
	}
	if err := a.addSaga(ctx, &r, rec); err != nil {
		return Request{}, err
	}
	r.Evidence, err = a.Evidence(ctx, id)
	if err != nil || rec.State.Final() {
		return r, err
	}

	// An unfinished operation is also in a queue, which has its latest attempts.
	work, err := a.findWork(ctx, control.QueueID(operationKind, rec.Name)+"/"+url.PathEscape(string(id)))
	if retrytype.CodeOf(err) == retrytype.CodeNotFound { // it has just finished, or no process has run its queue
		return r, nil
	}
	r.Queue, r.Paused, r.Evidence = work.Queue, work.Paused, append(work.Evidence, r.Evidence...)
	slices.SortStableFunc(r.Evidence, func(a, b Evidence) int { return a.At.Compare(b.At) })
	return r, err
}

// Evidence returns the history of an operation, oldest first.
func (a *Admin) Evidence(ctx context.Context, id retrytype.ID) (history []Evidence, err error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	rows, err := engine.ListEvidence(ctx, a.service.DB, id)
	for _, e := range rows {
		history = append(history, Evidence{Kind: e.Kind, Actor: e.Actor, Detail: e.Detail, At: e.At})
	}
	return history, err
}

// otherRequest returns work that has no record, such as a message, or CodeNotFound. The ID of such work
// contains a slash, because it begins with the ID of its queue.
func (a *Admin) otherRequest(ctx context.Context, id retrytype.ID) (Request, error) {
	if strings.Contains(string(id), "/") {
		return a.findWork(ctx, string(id))
	}
	return Request{}, notFound("request not found; it may have expired or not arrived yet")
}

// Search holds the criteria for [Admin.Find]. Key or Caller is required.
type Search struct {
	Key      string // an idempotency key, a request ID, the key sent to the provider or part of a message's ID
	Caller   string
	Endpoint string // the request's endpoint, such as "POST /orders"
	After    string // Page.Next of the previous page; empty for the first page
}

// Find returns the stored requests that match q. It first tries a direct read by ID, or by key
// together with caller and endpoint. If that finds nothing, it reads up to 5,000 rows per page: with
// q.Caller, that caller's requests and the work that they have caused, and otherwise the whole table. The
// first page also has the matches among the work that [Admin.Work] lists. A saga is one result.
//
// [retryproof.Once] stores the key and endpoint only as part of a digest. To find one of its
// requests, give the key, caller and endpoint together, the caller alone, or the ID.
func (a *Admin) Find(ctx context.Context, q Search) (Page[Request], error) {
	if q.Key == "" && q.Caller == "" {
		return Page[Request]{}, invalid("a search requires an idempotency key, a request ID or a caller")
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	page := Page[Request]{Items: []Request{}}
	for _, id := range a.candidates(q) {
		r, err := a.Request(ctx, id)
		if err == nil {
			r.Summary = summaryOf([]byte(r.Input))
			r.Input, r.Result, r.Evidence, r.Saga = "", "", nil, nil
			r.UncommittedReply = ""
			page.Items = append(page.Items, r)
		} else if retrytype.CodeOf(err) != retrytype.CodeNotFound {
			return page, err
		}
	}
	if len(page.Items) == 1 { // it may be a step that was requested by its ID
		return page, nil
	}

	var err error
	if len(page.Items) == 0 {
		page, err = a.scan(ctx, q)
		if err != nil {
			return page, err
		}
	}
	page.Items, err = a.foldSteps(ctx, page.Items, func(root *engine.Record) bool {
		return optional(q.Key, string(root.Scope.Key)) // it has the caller and endpoint of its steps
	})
	return page, err
}

// candidates returns the request IDs that q could refer to: q.Key, which may itself be an ID, and
// the IDs of the request with q's key, caller and endpoint and of the work started inside it.
func (a *Admin) candidates(q Search) []retrytype.ID {
	if q.Key == "" {
		return nil
	}

	scope := retrytype.Scope{Endpoint: q.Endpoint, Caller: q.Caller, Key: retrytype.Key(q.Key)}
	request := a.service.IDs.Of(scope)
	ids := []retrytype.ID{retrytype.ID(q.Key), request}
	if q.Endpoint != "" {
		for _, name := range a.service.OperationNames() {
			ids = append(ids, a.service.IDs.Child(request, name), a.service.IDs.OfStep(scope, name))
		}
	}
	return ids
}

// scan is the slow path of [Admin.Find]. It reads a bounded number of records, from q.After on, and
// returns those that match q. The first page also has the matches among work without a record, such
// as messages.
func (a *Admin) scan(ctx context.Context, q Search) (Page[Request], error) {
	page := Page[Request]{Items: []Request{}, Next: q.After}
	add := func(rec *engine.Record) {
		page.Examined++
		r := a.requestOfOperation(rec)
		keyMatches := optional(q.Key, string(r.Key)) || q.Key == r.ProviderKey
		if keyMatches && optional(q.Endpoint, r.Endpoint) {
			r.Summary = summaryOf(inputOf(rec))
			page.Items = append(page.Items, r)
		}
	}

	// On the first page, search the queues of messages and other work without a record.
	if q.After == "" {
		skipped, err := a.eachWork(ctx, "", func(r Request, input []byte) bool {
			if q.matches(r) {
				r.Summary = summaryOf(input)
				page.Items = append(page.Items, r)
			}
			return len(page.Items) < defaultLimit
		})
		if err != nil {
			return page, err
		}
		page.Skipped = skipped || len(page.Items) >= defaultLimit
	}

	read := 0
	for range maxExamined / engine.ScanPage {
		batch, err := engine.Scan(ctx, a.service.DB, q.Caller, page.Next)
		if err != nil {
			return page, err
		}
		for _, rec := range batch.Records {
			if rec.OfService(a.service.Name) {
				add(rec)
			}
		}

		page.Next = batch.Next
		read += batch.Bytes
		if page.Next == "" || len(page.Items) >= defaultLimit || read > maxSearchedBytes {
			break
		}
	}
	return page, nil
}

// optional reports whether got satisfies a search criterion, want. An empty criterion matches
// anything.
func optional(want, got string) bool { return want == "" || want == got }

// Unknown lists every operation whose outcome is unknown, including PENDING ones whose lease has
// expired. Unlike the stage "unknown" of [Admin.Work], it includes those that are held or about to be
// called again, and skips no part of a backlog. It omits jobs, and those that are still expected to wait (see
// [retryproof.WaitError]). An operation that is rescheduled in the meantime may appear on two pages.
func (a *Admin) Unknown(ctx context.Context, f Filter) (Page[Request], error) {
	f.Name = strings.TrimPrefix(f.Name, operationKind+"/")
	f, err := a.withStoredName(ctx, operationKind, f)
	if err != nil {
		return Page[Request]{}, err
	}
	p, err := newPager[Request](f)
	if err != nil {
		return Page[Request]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	survey := engine.Survey{Service: a.service.Name, Name: f.Name, After: p.last.position()}
	_, err = survey.Run(ctx, a.service.DB, func(rec *engine.Record, at scheduler.Cursor) scheduler.Visit {
		r := a.requestOfOperation(rec)

		var more bool
		if r.Stage == string(engine.StageUnknown) || r.State == engine.Unknown && !rec.Waiting(a.now()) {
			more = offerRequest(p, r, inputOf(rec), cursorAt(at))
		} else {
			// Only advance the cursor. Without any text to search, the row is never added.
			more = p.offer(r, cursorAt(at))
		}
		if !more {
			return scheduler.Stop
		}
		return scheduler.Wanted
	})
	return p.Page, err
}
