package retrytest_test

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

type (
	cart    struct{}
	payment = retryproof.Operation[store.DB, cart, string, string]
)

// bank is a fake provider whose keys expire. With no keyLifetime, it does not deduplicate.
type bank struct {
	keyLifetime   time.Duration
	decline       *retryproof.Failure // if set, the response to every charge
	showsDeclines bool                // in its search
	blind         bool                // its search finds nothing
	overlap       error               // if set, the response to the first repeat of a key that has not expired

	mu       sync.Mutex
	firstUse map[string]time.Time
	repeated map[string]bool
	charges  int64
}

func (b *bank) charge(key string, now time.Time) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if first, seen := b.firstUse[key]; !seen || now.Sub(first) >= b.keyLifetime {
		b.firstUse[key] = now
		if b.decline == nil {
			b.charges++
		}
	} else if b.overlap != nil && !b.repeated[key] {
		b.repeated[key] = true
		return b.overlap
	}
	return b.response()
}

func (b *bank) find(key string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, seen := b.firstUse[key]; !seen || b.blind || b.decline != nil && !b.showsDeclines {
		return retryproof.ErrNotAtProvider
	}
	return b.response()
}

func (b *bank) response() error {
	if b.decline != nil {
		return new(*b.decline)
	}
	return nil
}

// declaration is what an application declares about its bank.
type declaration struct {
	repeat    retryproof.Repeat
	lookup    bool
	searchLag time.Duration
}

func (d declaration) operation(p *process, b *bank) payment {
	op := payment{
		Repeat:    d.repeat,
		SendsOnce: true,
		SearchLag: d.searchLag,
		Reference: func(id string) string { return id },
		Call: func(ctx context.Context, key string, _ cart) (string, error) {
			return "ch_" + key, p.Call(ctx, "charge", func() error { return b.charge(key, p.Now()) })
		},
	}
	if d.lookup {
		op.Lookup = func(ctx context.Context, key string, _ cart) (string, error) {
			return "ch_" + key, p.Call(ctx, "search", func() error { return b.find(key) })
		}
	}
	return op
}

// An entry builds a handler that runs the operations. Some entries take only one.
type entry func(p *process, ops ...payment) (http.Handler, error)

func keysOf(p *process) *idempotency.Keys[store.DB] {
	return idempotency.New(p.Client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
}

func requestScope(r *http.Request) retrytype.Scope {
	return retrytype.Scope{Key: retrytype.Key(r.Header.Get("Idempotency-Key"))}
}

type runner = *retryproof.Runner[store.DB, cart, string, string]

var stepNames = []string{"first", "second"}

// inTurn returns a handler that calls use for each operation.
func inTurn(p *process, ops []payment, use func(*http.Request, runner) error) (http.Handler, error) {
	runners := make([]runner, len(ops))
	for i, op := range ops {
		var err error
		if runners[i], err = retryproof.Define(p.Client, stepNames[i], op); err != nil {
			return nil, err
		}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for _, pay := range runners {
			if err := use(r, pay); err != nil {
				idempotency.ProblemOf(err).Write(w)
				return
			}
		}
	}), nil
}

func viaServe(p *process, ops ...payment) (http.Handler, error) {
	pay, err := retryproof.Define(p.Client, "first", ops[0])
	if err != nil {
		return nil, err
	}
	read := func(*http.Request, retrytype.Scope, cart) (cart, error) { return cart{}, nil }
	return idempotency.Serve(keysOf(p), pay, read), nil
}

func viaDo(p *process, ops ...payment) (http.Handler, error) {
	return inTurn(p, ops, func(r *http.Request, pay runner) error {
		_, err := pay.Do(r.Context(), requestScope(r), cart{})
		return err
	})
}

func viaEnsure(p *process, ops ...payment) (http.Handler, error) {
	return inTurn(p, ops, func(r *http.Request, pay runner) error {
		_, err := pay.Ensure(r.Context(), requestScope(r), cart{})
		return err
	})
}

// viaStart starts the operations with a deadline, unless that is zero.
func viaStart(deadline time.Duration) entry {
	return func(p *process, ops ...payment) (http.Handler, error) {
		return inTurn(p, ops, func(r *http.Request, pay runner) error {
			var options []retryproof.StartOption
			if deadline > 0 {
				options = append(options, retryproof.GiveUpAt(p.Now().Add(deadline)))
			}
			err := p.Client.Transact(r.Context(), func(ctx context.Context, tx store.DB) error {
				_, err := pay.Start(ctx, tx, requestScope(r), cart{}, options...)
				return err
			})
			if errors.Is(err, retryproof.ErrAlreadyFailed) {
				return nil
			}
			return err
		})
	}
}

// viaSaga sleeps before each call, so that the calls come long after the response.
func viaSaga(p *process, ops ...payment) (http.Handler, error) {
	var steps []saga.Step[store.DB, cart]
	for i, op := range ops {
		steps = append(steps,
			saga.Sleep[store.DB]("before-"+stepNames[i], func(cart) time.Time { return p.Now().Add(time.Hour) }),
			saga.Call(stepNames[i], saga.Operation[store.DB, cart, string]{Call: op.Call, Repeat: op.Repeat}))
	}
	purchase, err := saga.Define(p.Client, "purchase", steps...)
	return keysOf(p).Tx(func(_ http.ResponseWriter, r *http.Request, tx store.DB) error {
		_, err := purchase.Start(r.Context(), tx, requestScope(r), cart{})
		return err
	}), err
}

func viaMiddleware(p *process, ops ...payment) (http.Handler, error) {
	middleware, err := keysOf(p).Middleware("first", idempotency.External{Repeat: ops[0].Repeat})
	if err != nil {
		return nil, err
	}
	return middleware.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := ops[0].Call(r.Context(), r.Header.Get("Idempotency-Key"), cart{}); err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		w.WriteHeader(http.StatusOK)
	})), nil
}

// bankCase runs one operation for each bank, and adds their charges up in one total.
func bankCase(via entry, banks []*bank, declared ...declaration) testCase {
	for _, b := range banks {
		b.firstUse = map[string]time.Time{}
		b.repeated = map[string]bool{}
	}
	return testCase{
		Start: func(p *process) (http.Handler, error) {
			var ops []payment
			for i, b := range banks {
				ops = append(ops, declared[i].operation(p, b))
			}
			return via(p, ops...)
		},
		Request: func(string) *http.Request {
			r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader("{}"))
			r.Header.Set("Content-Type", "application/json")
			return r
		},
		Count: func() retrytest.Counts {
			counts := retrytest.Counts{}
			for _, b := range banks {
				b.mu.Lock()
				counts["charges"] += b.charges
				b.mu.Unlock()
			}
			return counts
		},
		Want:      retrytest.Counts{"charges": int64(len(banks))},
		MaxFaults: 1,

		ClientAlwaysRetries: len(banks) > 1,
	}
}

// expect runs c as a subtest. Its report must contain want, or be empty if want is.
func expect(t *testing.T, name string, c testCase, want string) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		got := run(t, c)
		t.Log(cmp.Or(got, "passed"))
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("want a report with %q", want)
		}
	})
}

func within(window time.Duration) declaration { return declaration{repeat: retryproof.Within(window)} }

func TestRun_WindowOutlastsTheProvidersKeys(t *testing.T) {
	t.Parallel()
	const day, hint = 24 * time.Hour, "hint: give Within less time"
	keeps := func(lifetimes ...time.Duration) (banks []*bank) {
		for _, lifetime := range lifetimes {
			banks = append(banks, &bank{keyLifetime: lifetime})
		}
		return banks
	}

	single, several := map[string]entry{"Serve": viaServe}, map[string]entry{"Do": viaDo}
	if !testing.Short() {
		several["Ensure"], several["Start"], several["saga"] = viaEnsure, viaStart(0), viaSaga
		single["Middleware"] = viaMiddleware
		maps.Copy(single, several)
		expect(t, "weeks", bankCase(viaSaga, keeps(7*day), within(30*day)), hint)
	}

	for name, via := range single {
		expect(t, name+"/far too long", bankCase(via, keeps(time.Hour), within(23*time.Hour)), hint)
		expect(t, name+"/a second too long", bankCase(via, keeps(time.Hour), within(time.Hour+time.Second)), hint)
		expect(t, name+"/corrected", bankCase(via, keeps(time.Hour), within(55*time.Minute)), "")
	}
	for name, via := range several {
		short, long := within(2*time.Hour), within(23*time.Hour)
		expect(t, name+"/the shorter of two", bankCase(via, keeps(time.Hour, day), short, long), `first" took effect again`)
		expect(t, name+"/the longer of two", bankCase(via, keeps(day, 6*time.Hour), short, long), `second" took effect again`)
	}

	expect(t, "two correct windows", bankCase(viaDo, keeps(time.Hour, day), within(55*time.Minute), within(23*time.Hour)), "")
	expect(t, "a deadline after the keys expire", bankCase(viaStart(2*time.Hour), keeps(time.Hour), within(day)), hint)
	expect(t, "a deadline before they expire", bankCase(viaStart(time.Hour), keeps(2*time.Hour), within(day)), "")
	expect(t, "keys never expire", bankCase(viaDo, keeps(1<<63-1), within(1<<63-1)), "")

	checkout := declaration{retryproof.Within(10 * time.Minute), true, time.Minute}
	expect(t, "a short checkout", bankCase(viaServe, keeps(day), checkout), "")
}

// Run extends Retention.Results for a long downtime, which the test's author must not be warned about.
func TestRun_ReportHasNoWarningAboutItsOwnRetention(t *testing.T) {
	t.Parallel()
	report := run(t, bankCase(viaServe, []*bank{{keyLifetime: time.Hour}}, within(23*time.Hour)))
	if report == "" || strings.Contains(report, "idempotency keys expire") {
		t.Errorf("got %q, want a report without that warning", report)
	}
}

// The downtime also runs schedules, whose effects are no duplicates.
func TestRun_LongDowntimeBlamesOnlyTheRepeatedCall(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	b := &bank{keyLifetime: 45 * day}

	withSubscription := func(p *process, ops ...payment) (http.Handler, error) {
		if p.Now().After(time.Now().Add(7 * day)) {
			_ = b.charge("renewal "+p.Now().String(), p.Now())
		}
		return viaDo(p, ops...)
	}
	expect(t, "renewal", bankCase(withSubscription, []*bank{b}, within(30*day)), "")
}

// After a crash between the login and the charge, the late call is the only charge. The shop rightly refunds it.
func TestRun_LateFirstChargeIsNoDuplicate(t *testing.T) {
	t.Parallel()
	var refunds atomic.Int64

	logsInAndRefunds := func(p *process, ops ...payment) (http.Handler, error) {
		refund, err := retryproof.DefineJob(p.Client, "refund", func(ctx context.Context, _ string) error {
			return p.Call(ctx, "refund", func() error {
				refunds.Add(1)
				return nil
			})
		})
		if err != nil {
			return nil, err
		}

		op := ops[0]
		op.Call = func(ctx context.Context, key string, in cart) (string, error) {
			if err := p.Call(ctx, "login", func() error { return nil }); err != nil {
				return "", err
			}
			return ops[0].Call(ctx, key, in)
		}
		op.Commit = func(ctx context.Context, tx store.DB, _ cart, charge string) (string, error) {
			attempt, _ := retryproof.AttemptFromContext(ctx)
			if p.Now().Sub(attempt.FirstCallAt) < 4*time.Hour {
				return charge, nil
			}
			_, err := refund.Start(ctx, tx, charge)
			return charge, err
		}
		return viaServe(p, op)
	}

	c := bankCase(logsInAndRefunds, []*bank{{keyLifetime: 6 * time.Hour}}, within(5*time.Hour))
	countCharges := c.Count
	c.Count = func() retrytest.Counts {
		counts := countCharges()
		counts["refunds"] = refunds.Load()
		return counts
	}
	c.Want["refunds"], c.AllowUnknown = 0, true
	expect(t, "login", c, "")
}

func TestRun_DeclineNeedsAnIDOrConclusive(t *testing.T) {
	t.Parallel()
	const hint = "hint: set Failure.Reference"
	day := retryproof.Within(23 * time.Hour)

	for name, test := range map[string]struct {
		via      entry
		status   int
		declared declaration
	}{
		"without a search": {viaServe, 422, declaration{repeat: day}},
		"with a search":    {viaServe, 422, declaration{repeat: day, lookup: true}},
		"with a long lag":  {viaServe, 422, declaration{day, true, 6 * time.Hour}},
		"an extra call":    {viaStart(0), 200, declaration{retryproof.Never(), true, time.Minute}},
	} {
		if testing.Short() && name != "with a search" {
			continue
		}
		declines := func(b *bank, allowUnknown bool) testCase {
			b.keyLifetime = 24 * time.Hour
			c := bankCase(test.via, []*bank{b}, test.declared)
			c.Status, c.Want, c.AllowUnknown = test.status, retrytest.Counts{"charges": 0}, allowUnknown
			return c
		}
		bare := &retryproof.Failure{Code: "declined"}

		expect(t, name+"/neither", declines(&bank{decline: bare}, false), hint)
		expect(t, name+"/AllowUnknown", declines(&bank{decline: bare}, true), "")
		expect(t, name+"/Reference", declines(&bank{decline: &retryproof.Failure{Reference: "ch_1"}}, false), "")
		expect(t, name+"/Conclusive", declines(&bank{decline: &retryproof.Failure{Conclusive: true}}, false), "")
		if name == "with a search" {
			expect(t, name+"/which shows it", declines(&bank{decline: bare, showsDeclines: true}, false), "")
		}
	}
}

func TestRun_SuccessInsteadOfADeclineDoesNotInviteChangingTheCase(t *testing.T) {
	t.Parallel()
	c := bankCase(viaServe, []*bank{{keyLifetime: 24 * time.Hour}}, declaration{repeat: retryproof.Within(time.Hour)})
	c.Status = http.StatusUnprocessableEntity
	expect(t, "200 instead of 422", c, "hint: the case expects an error")
}

func TestRun_FakeThatRejectsAnOverlap(t *testing.T) {
	t.Parallel()
	shop := func(b *bank) testCase {
		var paid sync.Map // by charge, because Commit runs again after a rollback
		marksPaid := func(p *process, ops ...payment) (http.Handler, error) {
			ops[0].Commit = func(_ context.Context, _ store.DB, _ cart, charge string) (string, error) {
				paid.Store(charge, true)
				return charge, nil
			}
			return viaStart(0)(p, ops...)
		}

		c := bankCase(marksPaid, []*bank{b}, within(23*time.Hour))
		countCharges := c.Count
		c.Count = func() retrytest.Counts {
			counts := countCharges()
			counts["paid"] = 0
			for range paid.Range {
				counts["paid"]++
			}
			return counts
		}
		c.Want["paid"] = 1
		return c
	}
	inProgress := errors.New("in progress")
	decline := &retryproof.Failure{Code: "in-progress", Conclusive: true}

	expect(t, "correct", shop(&bank{keyLifetime: 24 * time.Hour, overlap: inProgress}), "")
	expect(t, "long window", shop(&bank{keyLifetime: time.Hour, overlap: inProgress}), "hint: give Within less time")
	expect(t, "taken for a decline", shop(&bank{keyLifetime: 24 * time.Hour, overlap: decline}), `"paid"`)
}

func TestRun_NotReceived(t *testing.T) {
	t.Parallel()
	searches := declaration{retryproof.Never(), true, time.Minute}

	correct := bankCase(viaServe, []*bank{{}}, searches)
	if !testing.Short() {
		correct.MaxFaults = 2
	}
	expect(t, "correct", correct, "")

	blind := bankCase(viaServe, []*bank{{blind: true}}, searches)
	blind.AllowUnknown = true
	expect(t, "charged, but failed", blind, "Lookup must find")

	hidesFailure := func(p *process, ops ...payment) (http.Handler, error) {
		return inTurn(p, ops, func(r *http.Request, pay runner) error {
			if _, err := pay.Do(r.Context(), requestScope(r), cart{}); retrytype.CodeOf(err) != retrytype.CodeFailed {
				return err
			}
			return nil
		})
	}
	expect(t, "reported as a success", bankCase(hidesFailure, []*bank{{}}, searches), "changed by 0")

	halfDone := func(allowUnknown bool) testCase {
		c := bankCase(viaDo, []*bank{{}, {}}, searches, searches)
		c.AllowUnknown = allowUnknown
		return c
	}
	expect(t, "another effect remains", halfDone(false), `"not-received", but the request changed ["charges"]`)
	expect(t, "another effect may remain", halfDone(true), "")
}
