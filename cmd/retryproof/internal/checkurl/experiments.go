package checkurl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/patterns/check"
)

// experiment is one idempotency test. Its code names a section of docs/findings.md.
type experiment struct {
	Code string `json:"code"`
	Sent string `json:"sent"`
	// Impact is the effect on a customer, Mend the remedy, and Source the reference for the rule.
	Impact string `json:"harm"`
	Fix    string `json:"mend"`
	Source string `json:"source"`

	severity check.Severity // a wrong number of side effects is always an error
	// run describes the incorrect behaviour it observed, or returns "".
	run func(context.Context, *prober, request) (observed string, err error)
}

// skipped is the reason an experiment cannot run.
type skipped string

func (s skipped) Error() string { return string(s) }

const (
	draft          = "https://datatracker.ietf.org/doc/html/draft-ietf-httpapi-idempotency-key-header-07"
	stripeDoc      = "https://docs.stripe.com/api/idempotent_requests"
	insertKeyFirst = "insert the key under a unique (caller, key) constraint before any side effect, and replay the stored response"
	paidTwice      = "the customer pays twice"
)

var experiments = []experiment{
	{
		Code:     "same-key",
		Sent:     "the same request three times with one key",
		Impact:   paidTwice,
		Fix:      insertKeyFirst,
		Source:   draft + "#section-2.6",
		severity: check.Error,
		run:      sameKey,
	},
	{
		Code:     "concurrent",
		Sent:     "twenty concurrent copies of a request, then one more",
		Impact:   paidTwice,
		Fix:      insertKeyFirst + "; checking before inserting is a race",
		Source:   draft + "#section-2.6",
		severity: check.Error,
		run:      concurrent,
	},
	{
		Code:     "lost-response",
		Sent:     "a request whose client disconnects, then three retries",
		Impact:   paidTwice,
		Fix:      insertKeyFirst + "; keep processing and keep the key when the client disconnects",
		Source:   stripeDoc,
		severity: check.Error,
		run:      lostResponse,
	},
	{
		Code:     "other-body",
		Sent:     "a different request with a used key",
		Impact:   "the customer sees success for a request that was not executed",
		Fix:      "store a fingerprint of the request with the key and return 422 on a mismatch",
		Source:   draft + "#section-2.7",
		severity: check.Error,
		run:      otherBody,
	},
	{
		Code:     "reordered",
		Sent:     "the same JSON with its fields reordered",
		Impact:   "a retry from an updated client is rejected or charged again",
		Fix:      "identify retries by key, and fingerprint the parsed body instead of its bytes",
		Source:   "https://www.rfc-editor.org/rfc/rfc8259#section-4",
		severity: check.Warn,
		run:      reordered,
	},
	{
		Code:     "other-caller",
		Sent:     "one key from two different callers",
		Impact:   "one customer sees another's order and gets none",
		Fix:      "scope keys to the caller",
		Source:   draft,
		severity: check.Error,
		run:      otherCaller,
	},
	{
		Code:     "corrected",
		Sent:     "an invalid request, then a valid one with the same key",
		Impact:   "the corrected order is never accepted",
		Fix:      "release the key when a request is rejected before any side effect",
		Source:   stripeDoc,
		severity: check.Warn,
		run:      corrected,
	},
	{
		Code:     "server-error",
		Sent:     "a request during --outage, then a retry after --repair",
		Impact:   "the order is never accepted; with a new key the customer may pay twice",
		Fix:      "roll back and release the key, or look up the outcome; never store a 5xx response",
		Source:   draft + "#section-2.6",
		severity: check.Warn,
		run:      serverError,
	},
	{
		Code:     "server-killed",
		Sent:     "four requests, each interrupted by --restart and then retried",
		Impact:   paidTwice,
		Fix:      insertKeyFirst + ", committing the key in the same transaction as the side effect",
		Source:   "https://brandur.org/idempotency-keys",
		severity: check.Error,
		run:      serverKilled,
	},
	{
		Code:     "key-missing",
		Sent:     "a request without a key, and two with an empty key",
		Impact:   "retries cannot be deduplicated",
		Fix:      "return 400 when the key is missing",
		Source:   draft + "#section-2.7",
		severity: check.Warn,
		run:      keyMissing,
	},
	{
		Code:     "key-long",
		Sent:     "two keys that differ only after 300 characters",
		Impact:   "the second order is treated as a duplicate and lost",
		Fix:      "reject keys that are too long to store",
		Source:   stripeDoc,
		severity: check.Error,
		run:      keyLong,
	},
	{
		Code:     "key-quoted",
		Sent:     "one key, first quoted as in the IETF draft and then unquoted",
		Impact:   "the customer pays twice if a client update changes how keys are quoted",
		Fix:      "strip the quotes before comparing keys",
		Source:   draft + "#section-2.1",
		severity: check.Warn,
		run:      keyQuoted,
	},
	{
		Code:     "key-doubled",
		Sent:     "a request with two key headers",
		Impact:   "the effective key depends on intermediate proxies",
		Fix:      "return 400 for multiple key headers",
		Source:   draft + "#section-2.1",
		severity: check.Warn,
		run:      keyDoubled,
	},
	{
		Code:     check.CodeRetryHorizon,
		Sent:     "a request, then a retry after --lifetime",
		Impact:   paidTwice,
		Fix:      "keep a unique (caller, key) row for as long as the record it protects",
		Source:   stripeDoc,
		severity: check.Error,
		run:      afterLifetime,
	},
}

// try runs one experiment and verifies that each successful logical request caused exactly one side
// effect, however often it was sent.
func (p *prober) try(ctx context.Context, e experiment) (result, error) {
	r := result{experiment: e, Page: check.Page(e.Code)}
	before, err := p.countSideEffects(ctx)
	if err != nil {
		return r, err
	}

	clear(p.done)
	r.Observed, err = e.run(ctx, p, p.request())
	var why skipped
	if errors.As(err, &why) {
		r.Skipped = string(why)
		return r, nil
	}
	if err != nil || p.c.DryRun {
		return r, err
	}

	if r.Observed != "" {
		r.Severity = e.severity
	}

	after, err := p.countSideEffects(ctx)
	made, done := after-before, len(p.done)
	if made > max(done, 1) || made < done {
		r.Severity, r.Observed = check.Error, strings.TrimPrefix(fmt.Sprintf("%s; side effects: %d, expected %d",
			r.Observed, made, done), "; ")
	}

	switch {
	case made < done:
		r.Impact = "the customer sees success for a request that was not executed"
	case made <= max(done, 1) && r.Impact == paidTwice:
		r.Impact = "the customer never sees the success and retries with a new key"
	}

	return r, err
}

func sameKey(ctx context.Context, p *prober, s request) (string, error) {
	for range 3 {
		if got, err := p.sendWithRetries(ctx, s); err != nil || !got.done() {
			return observed(got), err
		}
	}
	return "", nil
}

// observed describes a non-2xx response. It returns "" for a success.
func observed(got response) string {
	if got.done() {
		return ""
	}
	return fmt.Sprintf("%d: %.200q", got.status, got.body)
}

func concurrent(ctx context.Context, p *prober, s request) (string, error) {
	var all errgroup.Group
	for range 20 {
		all.Go(func() error {
			_, err := p.send(ctx, s)
			return err
		})
	}

	if err := all.Wait(); err != nil {
		return "", err
	}

	got, err := p.sendWithRetries(ctx, s)
	return observed(got), err
}

func lostResponse(ctx context.Context, p *prober, s request) (string, error) {
	if err := p.sendAndDisconnect(ctx, s); err != nil {
		return "", err
	}
	return sameKey(ctx, p, s)
}

// firstNumber matches a numeric JSON field value.
var firstNumber = regexp.MustCompile(`(:\s*)(\d{1,15})\b`)

func otherBody(ctx context.Context, p *prober, s request) (string, error) {
	other := s
	other.intent += " changed"
	if other.body = strings.ReplaceAll(p.OtherBody, "{unique}", s.keys[0]); other.body == "" {
		at := firstNumber.FindStringSubmatchIndex(s.body)
		if at == nil {
			return "", skipped("the body has no number to change: set --other-body")
		}
		n, _ := strconv.Atoi(s.body[at[4]:at[5]])
		other.body = s.body[:at[4]] + strconv.Itoa(n+1) + s.body[at[5]:]
	}

	if got, err := p.sendWithRetries(ctx, s); err != nil || !got.done() {
		return observed(got), err
	}

	_, err := p.sendWithRetries(ctx, other)
	return "", err // rejecting and executing are both correct; try checks the count
}

func reordered(ctx context.Context, p *prober, s request) (string, error) {
	members, err := idempotency.ObjectMembers([]byte(s.body))
	if err != nil || len(members) < 2 {
		return "", skipped("the body is not a JSON object with at least two fields")
	}

	var reversed []string
	for _, m := range slices.Backward(members) {
		reversed = append(reversed, fmt.Sprintf("%q: %s", m.Name, m.Value))
	}

	if got, err := p.sendWithRetries(ctx, s); err != nil || !got.done() {
		return observed(got), err
	}

	s.body = "{ " + strings.Join(reversed, ", ") + " }"
	got, err := p.sendWithRetries(ctx, s)
	return observed(got), err
}

func otherCaller(ctx context.Context, p *prober, s request) (string, error) {
	if len(p.OtherCaller) == 0 {
		return "", skipped("--other-caller is not set")
	}

	first, err := p.sendWithRetries(ctx, s)
	if err != nil || !first.done() {
		return observed(first), err
	}

	s.caller, s.intent = p.OtherCaller, s.intent+" of another"
	second, err := p.sendWithRetries(ctx, s)
	switch {
	case p.c.DryRun || err != nil:
		return "", err
	case second.status == http.StatusUnauthorized || second.status == http.StatusForbidden:
		return "", skipped(fmt.Sprintf("the second caller received %d: check the credentials in --other-caller",
			second.status))
	case second.done() && second.same(first):
		return fmt.Sprintf("the second caller received the first caller's response: %.200q", second.body), nil
	}

	return "", nil
}

func corrected(ctx context.Context, p *prober, s request) (string, error) {
	broken := s
	broken.body = s.body[:len(s.body)/2]
	if got, err := p.send(ctx, broken); err != nil || got.status < 400 || got.status >= 500 {
		if err == nil && !p.c.DryRun {
			err = skipped(fmt.Sprintf("a truncated body returned %d instead of 4xx", got.status))
		}
		return "", err
	}
	got, err := p.sendWithRetries(ctx, s)
	return observed(got), err
}

func keyMissing(ctx context.Context, p *prober, s request) (string, error) {
	s.keys = nil
	got, err := p.send(ctx, s)
	if err != nil || !got.done() {
		return "", err
	}

	for range 2 {
		empty := p.request()
		empty.keys = []string{""}
		if _, err := p.send(ctx, empty); err != nil {
			return "", err
		}
	}

	return fmt.Sprintf("accepted with status %d", got.status), nil
}

func keyLong(ctx context.Context, p *prober, s request) (string, error) {
	long := s.keys[0] + strings.Repeat("x", 300)
	for _, end := range []string{"1", "2"} {
		s.keys, s.intent = []string{long + end}, long+end
		if got, err := p.send(ctx, s); err != nil || !got.done() {
			return "", err
		}
	}
	return "", nil // try checks the count
}

func keyQuoted(ctx context.Context, p *prober, s request) (string, error) {
	quoted := s
	quoted.keys = []string{strconv.Quote(s.keys[0])}
	first, err := p.send(ctx, quoted)
	if err != nil || !first.done() {
		return "", err // rejecting quoted keys is safe
	}

	got, err := p.sendWithRetries(ctx, s)
	if got.done() && !got.same(first) && !p.c.DryRun {
		p.done[s.intent+" without quotes"] = true
		return "two orders", err
	}

	return observed(got), err
}

func keyDoubled(ctx context.Context, p *prober, s request) (string, error) {
	s.keys = []string{s.keys[0], s.keys[0] + "-b"}
	got, err := p.send(ctx, s)
	if got.done() {
		return fmt.Sprintf("accepted with status %d", got.status), err
	}
	return "", err
}

func serverError(ctx context.Context, p *prober, s request) (string, error) {
	if p.Outage == "" {
		return "", skipped("--outage is not set")
	}
	if err := p.shell(ctx, "--outage", p.Outage); err != nil {
		return "", err
	}

	got, err := p.send(ctx, s)
	if err := errors.Join(err, p.shell(context.WithoutCancel(ctx), "--repair", p.Repair)); err != nil { // also after Ctrl-C
		return "", err
	}
	if got.status > 0 && got.status < 500 && !p.c.DryRun {
		return "", skipped(fmt.Sprintf("the server returned %d instead of 5xx during the outage", got.status))
	}

	return sameKey(ctx, p, s)
}

// kills is the number of restarts. Each one interrupts a request at a later point.
const kills = 4

func serverKilled(ctx context.Context, p *prober, _ request) (string, error) {
	if p.Restart == "" {
		return "", skipped("--restart is not set")
	}

	for part := range kills {
		var inFlight sync.WaitGroup
		var sendErr error
		s := p.request()
		inFlight.Go(func() { _, sendErr = p.send(ctx, s) })
		err := clock.System().Sleep(ctx, p.latency*time.Duration(part)/kills)
		if err == nil {
			err = p.shell(ctx, "--restart", p.Restart)
		}

		inFlight.Wait()
		if err := errors.Join(err, sendErr); err != nil {
			return "", err
		}
		if got, err := p.sendWithRetries(ctx, s); err != nil || !got.done() {
			return observed(got), err
		}
	}

	return "", nil
}

func afterLifetime(ctx context.Context, p *prober, s request) (string, error) {
	if p.c.Lifetime == 0 {
		return "", skipped("--lifetime is not set")
	}
	if got, err := p.sendWithRetries(ctx, s); err != nil || !got.done() || p.c.DryRun {
		return observed(got), err
	}
	if err := clock.System().Sleep(ctx, p.c.Lifetime+time.Second); err != nil {
		return "", err
	}
	got, err := p.sendWithRetries(ctx, s)
	return observed(got), err
}
