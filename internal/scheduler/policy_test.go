package scheduler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// parseWork turns "a1 a2 B1@host" into candidates, oldest first. The letter is the tenant, in upper case
// for a retry. "+" marks an input of 2 MiB, and "-" an attempt that makes no call. "!" marks a
// first call that is at stake.
func parseWork(list string) (due []candidate) {
	names := strings.Fields(list)
	for i, name := range names {
		_, destination, _ := strings.Cut(name, "@")
		tenant := strings.ToLower(name[:1])
		due = append(due, candidate{
			flow:   flow{destination: destination, tenant: tenant},
			row:    i,
			due:    epoch.Add(time.Duration(i-len(names)) * time.Millisecond),
			bytes:  strings.Count(name, "+") * 2 << 20,
			retry:  tenant != name[:1],
			local:  strings.Contains(name, "-"),
			staked: strings.HasSuffix(name, "!"),
		})
	}
	return due
}

var (
	rejected  = Result{Cause: errors.New("rejected")}
	inDoubt   = Result{Cause: errors.New("500"), Unrepeatable: true}
	timedOut  = Result{Cause: context.DeadlineExceeded}
	throttled = Result{Cause: &retrytype.Error{Code: retrytype.CodeRateLimited, RetryAfter: 30 * time.Second}}
)

var policyTests = []struct {
	name        string
	concurrency int // defaults to 8, of which 2 are reserved

	ended  string // these attempts have had the result, at the epoch
	result Result
	took   time.Duration
	after  time.Duration // the time since then

	running, due string
	want         string
	wait         time.Duration
}{
	{name: "oldest first", due: "a1 a2 a3", want: "a1 a2 a3"},
	{name: "tenants take turns", due: "a1 a2 a3 b1 b2", want: "a1 b1 a2 b2 a3"},
	{name: "an idle tenant goes first", running: "a a", due: "a1 b1 b2", want: "b1 b2 a1"},
	{name: "one worker alternates", concurrency: 1, ended: "a", due: "a1 b1", want: "b1"},
	{name: "holding the worker is not waiting", concurrency: 1, ended: "a", took: time.Minute, due: "a1 b1", want: "b1"},
	{name: "a tenant leaves the reserve", due: "a1 a2 a3 a4 a5 a6 a7", want: "a1 a2 a3 a4 a5 a6"},
	{name: "idle tenants share the reserve", running: "a a a a a a", due: "a1 b1 b2 c1 d1", want: "b1 c1"},
	{name: "destinations are independent", running: "a b c d e f g h", due: "i1 a1@x", want: "a1@x"},

	{name: "retries keep a share", due: "B1 B2 a1 a2 a3 a4 a5", want: "a1 a2 a3 B1 a4 a5"},
	{name: "retries leave the reserve", running: "A B C D E F", due: "G1 a1", want: "a1"},
	{name: "retries leave half to new work", running: "A B C d", due: "E1", want: ""},

	{name: "a tenant gets half of the bytes", due: "a1+ a2+ a3+ a4", want: "a1+ a2+ a4"},
	{name: "bytes are limited", running: "a++ b++", due: "c1+ d1", want: "d1", wait: sharedPause},
	{name: "a huge input runs alone", due: "a1++++++++ b1+", want: "a1++++++++", wait: sharedPause},

	{name: "four failures", ended: "a a a a", result: rejected, due: "a1 a2", want: "a1 a2"},
	{name: "failed retries", ended: "A A A A A A", result: rejected, due: "A1 A2", want: "A1 A2"},
	{name: "not found", ended: "a a a a a a", due: "a1 a2", want: "a1 a2"},
	{
		name: "a failing tenant waits alone", ended: "a a a a a", result: inDoubt,
		due: "a1! b1! b2!", want: "b1! b2!", wait: stakePause.Min,
	},
	{
		name: "failing tenants share their probes", ended: "a a a b b", result: inDoubt, after: stakePause.Min,
		due: "a1! b1!", want: "b1!", wait: stakePause.Min,
	},
	{
		name: "two failing tenants delay no other", ended: "a a a b b", result: inDoubt,
		due: "c1! c2!", want: "c1! c2!",
	},
	{
		name: "the newest work and one retry probe", ended: "a a a a a", result: rejected, after: time.Second,
		due: "A1 A2 a3 a4", want: "a4 A1",
	},
	{
		name: "a breaker without probes lapses", ended: "a a a a a", result: rejected, after: time.Minute,
		due: "A1 A2", want: "A1 A2",
	},
	{
		name: "five tenants in doubt stop their destination", ended: "a b c d e", result: inDoubt,
		due: "f1! f2@x! g1-", want: "f2@x! g1-", wait: stakePause.Min,
	},
	{
		name: "a tenant that has not failed probes", ended: "a b c d e", result: inDoubt, after: stakePause.Min,
		due: "f1! g1! a1!", want: "g1!", wait: stakePause.Min,
	},
	{name: "five tenants with rejected calls do not", ended: "a b c d e", result: rejected, due: "f1 g1", want: "g1 f1"},
	{name: "timeouts lower the window", ended: "A A A A A", result: timedOut, due: "a1 a2 a3 a4", want: "a1 a2 a3"},

	{name: "a throttled tenant", ended: "a", result: throttled, due: "a1 b1", want: "b1", wait: 30 * time.Second},
	{name: "five throttled tenants", ended: "a b c d e", result: throttled, due: "f1 f2@x", want: "f2@x", wait: 30 * time.Second},
}

func TestChoose_FollowsThePolicy(t *testing.T) {
	t.Parallel()
	for _, tt := range policyTests {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			now, bytes := epoch.Add(tt.after), 0
			build := func() *load {
				l := newLoad(limits{concurrency: cmp.Or(tt.concurrency, 8), fixed: true})
				for _, c := range parseWork(tt.ended) {
					began := epoch.Add(-tt.took)
					l.start(c, began)
					l.record(report{Result: tt.result, flow: c.flow, began: began, retry: c.retry}, epoch)
					l.end(c, epoch)
				}
				for _, c := range parseWork(tt.running) {
					l.start(c, now)
					bytes += c.bytes
				}
				return l
			}

			l := build()
			chosen, wait := choose(l, parseWork(tt.due), bytes, now)

			var names []string
			for _, c := range chosen {
				names = append(names, strings.Fields(tt.due)[c.row])
			}
			if got := strings.Join(names, " "); got != tt.want || wait != tt.wait {
				t.Errorf("chose %q and a wait of %v, want %q and %v", got, wait, tt.want, tt.wait)
			}
			if !reflect.DeepEqual(l, build()) {
				t.Error("choose has changed its input")
			}
		})
	}
}

func TestChoose_KeepsWorkersFromTenantWithManyDestinations(t *testing.T) {
	t.Parallel()
	l := newLoad(limits{concurrency: 8})
	for i := range 1000 {
		chosen, _ := choose(l, parseWork(fmt.Sprint("a@", i)), 0, epoch)
		for _, c := range chosen {
			l.start(c, epoch)
		}
	}

	chosen, _ := choose(l, parseWork("b@x"), 0, epoch)
	if l.running != l.total()/2 || len(chosen) != 1 {
		t.Errorf("one tenant has %d of %d workers, and another gets %d", l.running, l.total(), len(chosen))
	}
}

func TestChoose_PassesHangingReservedWorkers(t *testing.T) {
	t.Parallel()
	l := newLoad(limits{concurrency: 100})
	for _, c := range parseWork("a a a a a a a a b c d e") {
		l.start(c, epoch)
	}

	for after, want := range map[time.Duration]int{0: 0, 2 * time.Second: 1} {
		if chosen, _ := choose(l, parseWork("a f g"), 0, epoch.Add(after)); len(chosen) != want {
			t.Errorf("after %v: chose %v, want %d", after, chosen, want)
		}
	}
}

func TestLoad_DeletesUnusedState(t *testing.T) {
	t.Parallel()
	l := newLoad(limits{concurrency: 8})
	for _, c := range parseWork("a@x b@y") {
		l.start(c, epoch)
		l.record(report{Result: throttled, flow: c.flow, began: epoch}, epoch)
		l.end(c, epoch)
	}

	l.record(report{}, epoch.Add(time.Hour))
	if n := len(l.flows) + len(l.destinations) + len(l.tenants); n != 0 {
		t.Errorf("%d entries remain", n)
	}
}

// A turn sees only a sample of the queue, so a probe may be old work although newer work is waiting.
func TestBreaker_ProbeOfOldWorkDoesNotDelayNewWork(t *testing.T) {
	t.Parallel()
	b := breaker{tripped: true, failedAt: epoch, probes: 10}
	b.open(harmfulPause, epoch)
	old := candidate{due: epoch.Add(-time.Minute)}
	arrived := candidate{due: epoch.Add(time.Second)}

	now := epoch.Add(harmfulPause.Max)
	b.start(old, now)
	if got := b.readyAt(arrived, now).Sub(now); got != newWorkPause {
		t.Errorf("new work waits %v, want %v", got, newWorkPause)
	}
	if got := b.readyAt(old, now).Sub(now); got != harmfulPause.Max {
		t.Errorf("old work waits %v, want %v", got, harmfulPause.Max)
	}
}

// The breaker does not ration the extra calls that follow empty searches, so a backlog makes many.
func TestChoose_FailedExtraCallsDoNotPostponeTheProbe(t *testing.T) {
	t.Parallel()
	l := newLoad(limits{concurrency: 8, callTimeout: time.Minute})
	for _, c := range parseWork("a! b! c! d! e!") {
		l.record((&slot{candidate: c, began: epoch}).report(inDoubt), epoch)
	}

	now := epoch
	for _, c := range parseWork("A B C D E") {
		now = now.Add(time.Second)
		l.record((&slot{candidate: c, began: now}).report(inDoubt), now)
	}

	if chosen, wait := choose(l, parseWork("f!"), 0, now); len(chosen) == 0 {
		t.Errorf("a healthy tenant waits for %v, want it to probe now", wait)
	}
}
