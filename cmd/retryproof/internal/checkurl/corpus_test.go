package checkurl

import (
	"cmp"
	"context"
	"flag"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

var (
	everything = flag.Bool("corpus.all", false, "run every experiment with every counter on every server")
	overTCP    = flag.Bool("corpus.tcp", false, "run the corpus on loopback in real time")
)

// server is one entry of the corpus.
type server struct {
	name string
	// finding is the experiment that must report it: as an error, or as a warning for a server
	// that is safe but inconvenient. For correct servers it lists the allowed warnings.
	finding string
	change  func(*shop)
	args    []string // in addition to allFlags
	path    string   // default: /orders
	body    string
	counter []string // replaces counters
	names   *renaming
}

const orderBody = `{"item":"{unique}","quantity":2,"gift":false,"ship":{"city":"Oslo","lines":["a1","b2"]}}`

var allFlags = []string{
	"-H", "Authorization: Bearer ann",
	"--other-caller", "Authorization: Bearer bob",
	"--same-caller", "Authorization: Bearer ann-refreshed",
	"--other-url", "/gifts",
	"--outage", "outage", "--repair", "repair", "--restart", "restart",
}

// counters has one counter of each kind.
var counters = [][]string{
	{"--count", "/total"},
	{"--count", "/orders?item={unique}"},
	{"--count", "/orders", "--select", "$.orders[*]"},
}

func parse(t *testing.T, args ...string) *Command {
	t.Helper()
	c := &Command{}
	if _, err := kong.Must(c).Parse(args); err != nil {
		t.Fatal(err)
	}
	return c
}

// check runs the checker against the server. By default it uses an in-memory network and a fake
// clock, so that the result does not depend on the machine's load.
func (s server) check(t *testing.T, args ...string) (r *report) {
	t.Helper()
	address := "127.0.0.1:1"
	var listener net.Listener
	if *overTCP {
		var err error
		if listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
		address = listener.Addr().String()
	}

	target := []string{"http://" + address + cmp.Or(s.path, "/orders"), "-d", cmp.Or(s.body, orderBody)}
	if slices.Contains(s.args, "-F") {
		target = target[:1]
	}

	p, err := parse(t, s.names.args(slices.Concat(target, allFlags, s.args, args))...).prober(discard)
	if err != nil {
		t.Fatal(err)
	}

	run := func(t *testing.T) {
		shop := newShop()
		if s.change != nil {
			s.change(shop)
		}
		if !*overTCP {
			pipes := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
			listener, p.transport.dial = pipes, pipes.dial
		}

		web := &http.Server{Handler: s.names.handler(shop)}
		go func() { _ = web.Serve(listener) }()

		p.shell = shop.shell
		r = p.run(t.Context())

		shop.locked(func() { shop.kill() })
		_ = web.Close()
		if !*overTCP {
			_ = sleep(t.Context(), time.Minute) // lets background work end
		}
	}

	if *overTCP {
		run(t)
	} else {
		synctest.Test(t, run)
	}

	return r
}

// each runs test for each server in parallel, and again with every field renamed.
// The servers take turns among the counters, unless
// -corpus.all is set.
func each(t *testing.T, servers []server, test func(t *testing.T, s server, counter []string)) {
	for i, s := range servers {
		use := counters[i%len(counters):][:1]
		if s.counter != nil {
			use = [][]string{s.counter}
		} else if *everything {
			use = counters
		}

		for _, counter := range use {
			t.Run(s.name, func(t *testing.T) {
				t.Parallel()
				test(t, s, counter)
			})
			if testing.Short() {
				continue
			}

			t.Run(s.name+", renamed", func(t *testing.T) {
				t.Parallel()
				renamed := s
				renamed.names = newRenaming(t)
				test(t, renamed, counter)
			})
		}
	}
}

// detects asserts that the server's experiment has an outcome, and the whole run another.
func detects(experiment, run string) func(*testing.T, server, []string) {
	return func(t *testing.T, s server, args []string) {
		if !*everything {
			args = slices.Concat(args, []string{"--only", s.finding})
		}

		r := s.check(t, args...)
		if !slices.Contains(r.codes(experiment), s.finding) || r.Outcome != run {
			t.Errorf("%q: got %s, want %s with %s %s\n%s", args, r.Outcome, run, experiment, s.finding, text(r))
		}
		for _, res := range r.Results {
			if res.Code == s.finding {
				t.Log(res.Observed)
			}
		}
	}
}

func TestCorpus_BuggyServersFail(t *testing.T) {
	t.Parallel()
	each(t, slices.Concat(retryBugs, replayBugs, identityBugs), detects(outcomeFail, outcomeFail))
}

func TestCorpus_InconvenientServersWarn(t *testing.T) {
	t.Parallel()
	each(t, inconvenientServers, detects(outcomeWarn, outcomePass))
}

func TestCorpus_CorrectServersPass(t *testing.T) {
	t.Parallel()
	servers := correctServers
	if testing.Short() {
		servers = servers[:len(servers)/4]
	}

	each(t, servers, func(t *testing.T, s server, counter []string) {
		r := s.check(t, counter...)
		if r.Outcome != outcomePass || !slices.Equal(r.codes(outcomeWarn), strings.Fields(s.finding)) {
			t.Errorf("%q: got %s, want a pass with warnings %q\n%s", counter, r.Outcome, s.finding, text(r))
		}
		t.Logf("%d requests", r.Requests)
	})
}

// The finding of these servers is a part of the reason. It is empty if the disturbance may fall
// between experiments, so that a pass is correct too.
func TestCorpus_UnreliableEvidenceIsInconclusive(t *testing.T) {
	t.Parallel()
	each(t, undecidableServers, func(t *testing.T, s server, counter []string) {
		r := s.check(t, counter...)
		if s.finding == "" && r.Outcome == outcomePass {
			return
		}
		if r.Outcome != outcomeInconclusive || !strings.Contains(text(r), s.finding) {
			t.Errorf("%q: got %s, want inconclusive with %q\n%s", counter, r.Outcome, s.finding, text(r))
		}
	})
}

// A scheduled job can fall in step with the checker, and disturb the same point of every repetition.
func TestCorpus_PeriodicTrafficNeverFailsCorrectServer(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it runs a whole check for each period; set -short=false")
	}

	for period := 11 * time.Second; period < 18*time.Second; period += 250 * time.Millisecond {
		t.Run(period.String(), func(t *testing.T) {
			t.Parallel()
			s := server{change: func(s *shop) {
				began := now()
				countWith(func(n int) int { return n + int(since(began)/period) })(s)
			}}

			if r := s.check(t, countURL...); r.Outcome == outcomeFail {
				t.Errorf("got a failure, want a pass or inconclusive\n%s", text(r))
			}
		})
	}
}

func TestReport_HasOneFindingPerCause(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*shop){
		"same-key":   func(s *shop) { s.handle = func(c *call) { c.send(s.render(s.insert(c))) } },
		"new-key":    deduplicateByBody,
		"concurrent": checkBeforeInsert,
	} {
		r := server{change: change}.check(t, counters[0]...)
		if got := append(r.codes(outcomeFail), r.codes(outcomeWarn)...); !slices.Equal(got, []string{name}) || r.Results[0].Flag != "" {
			t.Errorf("got the findings %q, want only %s, and no flag that would hide it\n%s", got, name, text(r))
		}
	}
}

func TestReport_PrintsTheFlagsThatAcceptEveryDifference(t *testing.T) {
	t.Parallel()
	s := server{change: func(s *shop) {
		renderAndReplay(order{"avatar": "a", "coupons": []order{{"code": "c"}}}, order{"avatar": "b"})(s)
		s.fingerprint = func(c *call) string { return canonical(order(c.body).with(order{"ship": nil})) }
	}}

	r, flags := s.check(t, counters[0]...), slices.Clone(counters[0])
	for _, res := range r.Results {
		flags = append(flags, strings.Fields(strings.ReplaceAll(res.Flag, "'", ""))...)
	}
	if got := r.codes(outcomeFail); !slices.Equal(got, []string{"same-key", "other-body"}) || r.Results[0].Fix != replayUnchanged {
		t.Errorf("got the findings %q, want one for the replay and one for the fingerprint\n%s", got, text(r))
	}
	if r = s.check(t, flags...); r.Outcome != outcomePass {
		t.Errorf("%q: got %s, want a pass\n%s", flags, r.Outcome, text(r))
	}
}

func TestServerKilled_FindsDuplicateWhateverTheKillsDelay(t *testing.T) {
	t.Parallel()
	for delay := time.Duration(0); delay < 5*time.Second; delay = delay*3/2 + 7*time.Millisecond {
		s := server{change: func(s *shop) {
			commitSeparately(s)
			s.killDelay = delay
		}}
		if r := s.check(t, "--count", "/total", "--only", "server-killed"); r.Outcome != outcomeFail {
			t.Errorf("%v: got %s, want a failure\n%s", delay, r.Outcome, text(r))
		}
	}
}

func TestServerKilled_IsNotTestedUnlessKillFollowsEffect(t *testing.T) {
	t.Parallel()
	for _, afterCommit := range []int{0, 40} {
		s := server{change: func(s *shop) {
			s.execute = func(c *call, e *entry) {
				c.pause(60)
				if s.commit(c, e); afterCommit > 0 {
					c.pause(afterCommit)
				}
				c.send(e.reply)
			}
		}}

		r := s.check(t, "--count", "/total", "--only", "server-killed")
		if listed := slices.ContainsFunc(r.NotTested, func(g gap) bool { return g.Code == "server-killed" }); listed != (afterCommit == 0) {
			t.Errorf("%d ms after the commit: listed as not tested: %t\n%s", afterCommit, listed, text(r))
		}
	}
}

func TestReport_StrictWarningFailsInJUnit(t *testing.T) {
	t.Parallel()
	r := server{change: conflictWithOriginal}.check(t, "--only", "same-key", "--strict")

	var xml strings.Builder
	if err := r.printJUnit(&xml); err != nil || !strings.Contains(xml.String(), `failures="1"`) {
		t.Errorf("got %s, %v, want one failure", xml.String(), err)
	}
}

func text(r *report) string {
	var b strings.Builder
	r.printed = 0
	_ = r.print(cli.Output{Stdout: &b}, "text")
	return b.String() + r.Reason
}

// pipeListener is an in-memory network with one address.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l.conns <- server
	return client, nil
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	close(l.closed)
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
