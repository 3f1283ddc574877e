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

// experiment sends requests as networks and people do. Its code names a section of docs/findings.md.
type experiment struct {
	Code string `json:"code"`
	Sent string `json:"sent"`
	// Harm is what it does to a customer, Mend how to mend it, Source who says so.
	Harm   string `json:"harm"`
	Mend   string `json:"mend"`
	Source string `json:"source"`

	severity check.Severity // of a finding; a wrong number of effects is always refused
	// run says what came that should not.
	run func(context.Context, *prober, shot) (came string, err error)
}

// skipped says why an experiment cannot be made.
type skipped string

func (s skipped) Error() string { return string(s) }

const (
	draft     = "https://datatracker.ietf.org/doc/html/draft-ietf-httpapi-idempotency-key-header-07"
	stripeDoc = "https://docs.stripe.com/api/idempotent_requests"
	claimed   = "insert the key, unique with its caller, before anything is done, and answer repeats from that row"
	paidTwice = "the customer pays twice"
)

var experiments = []experiment{
	{"same-key", "a request, and twice again with the same key", paidTwice, claimed, draft + "#section-2.6", check.Refuse, sameKey},
	{"at-once", "twenty of one request at the same time, and one more after them", paidTwice, claimed + "; to look first and insert later is a race", draft + "#section-2.6", check.Refuse, atOnce},
	{"lost-answer", "a request whose client hangs up, and three times again with the same key", paidTwice, claimed + "; do not stop or forget when the client goes", stripeDoc, check.Refuse, lostAnswer},
	{"other-body", "another request under a used key", "the customer is told that something was done that was not", "keep a digest of the request with the key, and answer 422 when it differs", draft + "#section-2.7", check.Refuse, otherBody},
	{"reordered", "the same JSON with its members in another order", "a retry of an updated app is refused, or pays again", "know a repeat by its key, and compare what its body says, not the bytes", "https://www.rfc-editor.org/rfc/rfc8259#section-4", check.Warn, reordered},
	{"other-caller", "the key of one caller, sent by another", "one customer sees the order of another, and gets none", "make the key unique together with the caller, not alone", draft, check.Refuse, otherCaller},
	{"corrected", "a broken request, then the right one with the same key", "a corrected order never gets through", "keep no key for a request that was refused before anything was done", stripeDoc, check.Warn, corrected},
	{"server-error", "a request during an --outage, and again with the same key after it", "the order never gets through; with a new key the customer may pay twice", "roll back and free the key, or find out what happened; an error of the server is no answer to keep", draft + "#section-2.6", check.Warn, serverError},
	{"server-killed", "four requests, each with a --restart in the middle, and again with the same keys", paidTwice, claimed + ", in the same transaction as the effect", "https://brandur.org/idempotency-keys", check.Refuse, serverKilled},
	{"key-missing", "a request without a key, and two with an empty one", "its repeat cannot be recognised", "answer 400 when there is no key", draft + "#section-2.7", check.Warn, keyMissing},
	{"key-long", "two keys that differ after 300 characters", "the second order is taken for the first, and lost", "refuse keys that are longer than their column", stripeDoc, check.Refuse, keyLong},
	{"key-quoted", "a key in quotes, as the draft writes it, and without", "the customer pays twice when an update of the app changes how it writes keys", "take quotes off before you compare", draft + "#section-2.1", check.Warn, keyQuoted},
	{"key-doubled", "a request with two keys", "which one counts depends on the proxies on the way", "answer 400 when there are two", draft + "#section-2.1", check.Warn, keyDoubled},
	{check.CodeFormula1, "a request, and again after --lifetime", paidTwice, "keep a row, unique on caller and key, for as long as the effect", stripeDoc, check.Refuse, afterLifetime},
}

// try makes one experiment and counts: there must be one effect for each request that was answered
// as done, however often it was sent.
func (p *prober) try(ctx context.Context, e experiment) (result, error) {
	r := result{experiment: e, Page: check.Page(e.Code)}
	before, err := p.effects(ctx)
	if err != nil {
		return r, err
	}
	clear(p.done)
	r.Came, err = e.run(ctx, p, p.shot())
	var why skipped
	if errors.As(err, &why) {
		r.Skipped = string(why)
		return r, nil
	}
	if err != nil || p.c.DryRun {
		return r, err
	}
	if r.Came != "" {
		r.Severity = e.severity
	}
	after, err := p.effects(ctx)
	made, done := after-before, len(p.done)
	if made > max(done, 1) || made < done {
		r.Severity, r.Came = check.Refuse, strings.TrimPrefix(fmt.Sprintf("%s; effects: %d, where there should be %d", r.Came, made, done), "; ")
	}
	switch {
	case made < done:
		r.Harm = "the customer is told that something was done that was not"
	case made <= max(done, 1) && r.Harm == paidTwice:
		r.Harm = "the customer never hears that it was done, and tries again with a new key"
	}
	return r, err
}

func sameKey(ctx context.Context, p *prober, s shot) (string, error) {
	for range 3 {
		if got, err := p.settle(ctx, s); err != nil || !got.done() {
			return came(got), err
		}
	}
	return "", nil
}

// came is what is wrong with an answer that should be a success.
func came(got heard) string {
	if got.done() {
		return ""
	}
	return fmt.Sprintf("%d: %.200q", got.status, got.body)
}

func atOnce(ctx context.Context, p *prober, s shot) (string, error) {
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
	got, err := p.settle(ctx, s)
	return came(got), err
}

func lostAnswer(ctx context.Context, p *prober, s shot) (string, error) {
	if err := p.leave(ctx, s); err != nil {
		return "", err
	}
	return sameKey(ctx, p, s)
}

// firstNumber is a number in JSON that stands alone as a member.
var firstNumber = regexp.MustCompile(`(:\s*)(\d{1,15})\b`)

func otherBody(ctx context.Context, p *prober, s shot) (string, error) {
	other := s
	other.intent += " changed"
	if other.body = strings.ReplaceAll(p.OtherBody, "{unique}", s.keys[0]); other.body == "" {
		at := firstNumber.FindStringSubmatchIndex(s.body)
		if at == nil {
			return "", skipped("the body has no number to change: give --other-body")
		}
		n, _ := strconv.Atoi(s.body[at[4]:at[5]])
		other.body = s.body[:at[4]] + strconv.Itoa(n+1) + s.body[at[5]:]
	}
	if got, err := p.settle(ctx, s); err != nil || !got.done() {
		return came(got), err
	}
	_, err := p.settle(ctx, other)
	return "", err // refused, or an order of its own: the count tells
}

func reordered(ctx context.Context, p *prober, s shot) (string, error) {
	members, err := idempotency.ObjectMembers([]byte(s.body))
	if err != nil || len(members) < 2 {
		return "", skipped("the body is no JSON object with two members")
	}
	var turned []string
	for _, m := range slices.Backward(members) {
		turned = append(turned, fmt.Sprintf("%q: %s", m.Name, m.Value))
	}
	if got, err := p.settle(ctx, s); err != nil || !got.done() {
		return came(got), err
	}
	s.body = "{ " + strings.Join(turned, ", ") + " }"
	got, err := p.settle(ctx, s)
	return came(got), err
}

func otherCaller(ctx context.Context, p *prober, s shot) (string, error) {
	if len(p.OtherCaller) == 0 {
		return "", skipped("there is no --other-caller")
	}
	first, err := p.settle(ctx, s)
	if err != nil || !first.done() {
		return came(first), err
	}
	s.caller, s.intent = p.OtherCaller, s.intent+" of another"
	second, err := p.settle(ctx, s)
	switch {
	case p.c.DryRun || err != nil:
		return "", err
	case second.status == http.StatusUnauthorized || second.status == http.StatusForbidden:
		return "", skipped(fmt.Sprintf("the other caller was answered %d: has --other-caller the rights?", second.status))
	case second.done() && second.same(first):
		return fmt.Sprintf("the other caller got the first one's answer: %.200q", second.body), nil
	}
	return "", nil
}

func corrected(ctx context.Context, p *prober, s shot) (string, error) {
	broken := s
	broken.body = s.body[:len(s.body)/2]
	if got, err := p.send(ctx, broken); err != nil || got.status < 400 || got.status >= 500 {
		if err == nil && !p.c.DryRun {
			err = skipped(fmt.Sprintf("half of the body was answered %d, and not refused", got.status))
		}
		return "", err
	}
	got, err := p.settle(ctx, s)
	return came(got), err
}

func keyMissing(ctx context.Context, p *prober, s shot) (string, error) {
	s.keys = nil
	got, err := p.send(ctx, s)
	if err != nil || !got.done() {
		return "", err
	}
	for range 2 {
		empty := p.shot()
		empty.keys = []string{""}
		if _, err := p.send(ctx, empty); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("it was answered %d", got.status), nil
}

func keyLong(ctx context.Context, p *prober, s shot) (string, error) {
	long := s.keys[0] + strings.Repeat("x", 300)
	for _, end := range []string{"1", "2"} {
		s.keys, s.intent = []string{long + end}, long+end
		if got, err := p.send(ctx, s); err != nil || !got.done() {
			return "", err
		}
	}
	return "", nil // the count tells
}

func keyQuoted(ctx context.Context, p *prober, s shot) (string, error) {
	quoted := s
	quoted.keys = []string{strconv.Quote(s.keys[0])}
	first, err := p.send(ctx, quoted)
	if err != nil || !first.done() {
		return "", err // refused: nobody is misled
	}
	got, err := p.settle(ctx, s)
	if got.done() && !got.same(first) && !p.c.DryRun {
		p.done[s.intent+" without quotes"] = true
		return "two orders", err
	}
	return came(got), err
}

func keyDoubled(ctx context.Context, p *prober, s shot) (string, error) {
	s.keys = []string{s.keys[0], s.keys[0] + "-b"}
	got, err := p.send(ctx, s)
	if got.done() {
		return fmt.Sprintf("it was answered %d", got.status), err
	}
	return "", err
}

func serverError(ctx context.Context, p *prober, s shot) (string, error) {
	if p.Outage == "" {
		return "", skipped("there is no --outage")
	}
	if err := p.shell(ctx, "--outage", p.Outage); err != nil {
		return "", err
	}
	got, err := p.send(ctx, s)
	if err := errors.Join(err, p.shell(context.WithoutCancel(ctx), "--repair", p.Repair)); err != nil { // also after Ctrl-C
		return "", err
	}
	if got.status > 0 && got.status < 500 && !p.c.DryRun {
		return "", skipped(fmt.Sprintf("during the outage the answer was %d, and no error of the server", got.status))
	}
	return sameKey(ctx, p, s)
}

// kills is how often the server is restarted, each time in a later part of a request.
const kills = 4

func serverKilled(ctx context.Context, p *prober, _ shot) (string, error) {
	if p.Restart == "" {
		return "", skipped("there is no --restart")
	}
	for part := range kills {
		var request sync.WaitGroup
		var sendErr error
		s := p.shot()
		request.Go(func() { _, sendErr = p.send(ctx, s) })
		err := clock.System().Sleep(ctx, p.usual*time.Duration(part)/kills)
		if err == nil {
			err = p.shell(ctx, "--restart", p.Restart)
		}
		request.Wait()
		if err := errors.Join(err, sendErr); err != nil {
			return "", err
		}
		if got, err := p.settle(ctx, s); err != nil || !got.done() {
			return came(got), err
		}
	}
	return "", nil
}

func afterLifetime(ctx context.Context, p *prober, s shot) (string, error) {
	if p.c.Lifetime == 0 {
		return "", skipped("there is no --lifetime to wait for")
	}
	if got, err := p.settle(ctx, s); err != nil || !got.done() || p.c.DryRun {
		return came(got), err
	}
	if err := clock.System().Sleep(ctx, p.c.Lifetime+time.Second); err != nil {
		return "", err
	}
	got, err := p.settle(ctx, s)
	return came(got), err
}
