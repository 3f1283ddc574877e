package checkurl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// This file has the experiments that break the server with the user's commands.

func (p *prober) command(ctx context.Context, flag, command string) error {
	if err := p.shell(ctx, command, nil, nil); err != nil {
		return fatalf("%s: %w", flag, err)
	}
	return nil
}

// duringOutage runs the --outage command, sends each request once, and then always runs the --repair
// command. It returns the responses. landed reports whether the first request took effect although its
// response was an error.
func duringOutage(t *trial, requests ...request) (responses []response, landed bool, err error) {
	defer func() { // also after Ctrl-C, or an --outage that failed halfway
		err = errors.Join(err, t.command(context.WithoutCancel(t.ctx), "--repair", t.Repair))
	}()
	if err := t.command(t.ctx, "--outage", t.Outage); err != nil {
		return nil, false, err
	}

	for i, r := range requests {
		// A paused database makes requests hang instead of fail.
		bounded, cancel := context.WithTimeout(t.ctx, t.shortWait())
		got, err := t.send(bounded, r, delivery{})
		cancel()
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return nil, false, err
		}
		responses = append(responses, got)
		if i == 0 {
			landed = failedAfterEffect(t, r, got)
		}
	}

	return responses, landed, nil
}

// failedAfterEffect reports whether r has taken effect although its response is an error. It must
// run before any retry and before the repair, either of which could cause that effect.
func failedAfterEffect(t *trial, r request, got response) bool {
	if got.ok() || got.status == 0 {
		return false
	}
	t.watch(r)
	t.sleep(t.quiet())

	ctx, cancel := context.WithTimeout(t.ctx, t.shortWait())
	defer cancel()

	var made float64
	_ = catch(func() { made = t.made(ctx) }) // the outage may have broken the counter too
	return made > float64(t.want)+tolerance
}

// serverError tests retries during and after an outage, which the user's --outage and --repair
// commands cause and end. A request that finished before the outage, and one that was first sent
// during it, must each take effect once.
func serverError(t *trial) {
	const when = "an outage"

	// Retries during the outage catch a server that skips deduplication when its key store is down.
	earlier, r := t.request(), t.request()
	later := t.request() // --prepare could fail while the server recovers
	first := t.create(earlier)
	t.verify("an ordinary request")

	during, landed, err := duringOutage(t, r, r, earlier)
	stop(err)
	ofNew, ofEarlier := during[:2], during[2] // the responses to r, and to the retry of earlier

	// A correct server may survive the outage, as by queuing its mail.
	if !slices.ContainsFunc(during, func(got response) bool { return !got.ok() }) {
		t.omit("every request succeeded during the outage", "an --outage that makes requests fail")
	} else if !landed {
		t.omit("no request was seen to fail after its side effect",
			"--count, and an --outage of whatever the handler calls after its write, such as a mail server")
	}

	t.create(later) // waits for the server to recover
	if ofEarlier.outcome == rejected {
		t.failPremature(ofEarlier, "a retry during "+when)
	}
	// Verify the earlier request. An extra side effect is not a defect at this point, because r may have
	// taken effect during the outage, and its side effect is not yet in the expected count.
	if err := catch(func() { t.agree(earlier, []response{first, ofEarlier}, when, t.wait()) }); !isExcess(err) {
		stop(err)
	}

	// Simultaneous retries catch a race in taking over the failed attempt's key.
	t.expect(r)
	var after []response
	if t.overlaps() {
		after = t.together(slices.Repeat([]request{r}, 5)...)
	}

	last := t.retry(r, t.wait())
	if last.outcome == failed && last.status != 0 {
		// Some APIs store failures by design. That is safe unless the request was also repeated.
		t.checkExcess(when)
		t.warn("", "the retry still returned %s, %v after --repair had ended the outage", last, t.wait())
		t.reset()
		return
	}

	patience := time.Duration(0) // the retry above has already waited for t.wait()
	if !last.ok() && t.Wait == 0 {
		patience = defaultCrashWait - defaultWait // the outage may have left the key locked
	}
	t.agree(r, slices.Concat(ofNew, after), when, max(patience, t.quiet()))
}

// isExcess reports whether err means that more side effects were counted than expected. Callers
// ignore such an error while another request, whose outcome is unknown, could have caused the extra
// side effect.
func isExcess(err error) bool {
	var m *miscount
	return errors.As(err, &m) && m.excess()
}

const (
	// killBatch is the number of requests that are spread around each kill.
	killBatch = 8

	// The server is killed at least minKills times, and until a kill has landed after a side effect.
	minKills, maxKills = 3, 8
)

// serverKilled tests that requests take effect once although the server is killed while it handles
// them. It tries to kill the server between a request's side effect and its response. It does not
// know how long the --restart command takes to act, so each round sends a batch of requests over a
// window of time, and the first one that fails shows where to put the next round's window.
func serverKilled(t *trial) {
	// These are the times of the first and the last request, relative to the start of the command.
	from, to := -t.fraction(1.25), time.Duration(0)

	landed := false // a kill has hit a request between its side effect and its response
	for kills := 0; kills < minKills || kills < maxKills && !landed && t.counter.kind != noCounter; kills++ {
		step := (to - from) / killBatch
		from += step * time.Duration(kills%minKills) / minKills // vary the timing between rounds

		requests, responses, took := restartAmid(t, from, step)
		interrupted := retryAfterRestart(t, requests, responses)
		landed = landed || interrupted

		switch lost := slices.IndexFunc(responses, func(got response) bool { return !got.ok() }); {
		case lost < 0 && to < took/2: // all finished before the kill, so try the rest of the command's run
			from, to = to-step, took
		case lost < 0: // the server was down only briefly, or dies as the command ends
			from, to = took-max(2*step, t.latency), took+step/2
		case lost == 0: // even the first came too late, so move the window earlier
			from, to = 2*from-to, from+t.latency
		default: // narrow the window to between the last success and the first failure
			from, to = from+step*time.Duration(lost-1), from+step*time.Duration(lost)+t.latency
		}
	}

	if !landed {
		t.omit("no kill was seen to land between a request's side effect and its response",
			"--count, a --restart command that uses kill -9, and a slower database or provider")
	}
}

// restartAmid runs the --restart command, and sends new requests at from, from+step and so on,
// relative to its start. took is how long the command ran.
func restartAmid(t *trial, from, step time.Duration) (_ []request, _ []response, took time.Duration) {
	requests, responses := make([]request, killBatch), make([]response, killBatch)
	lead := max(-from, 0) // how long before the command the first request is sent

	for i := range requests { // --prepare takes time, so it must finish before the first is sent
		requests[i] = t.request()
	}

	var all errgroup.Group
	for i := range requests {
		all.Go(func() (err error) {
			err = sleep(t.ctx, lead+from+step*time.Duration(i))
			if err == nil {
				responses[i], err = t.send(t.ctx, requests[i], delivery{})
			}
			return err
		})
	}

	_ = sleep(t.ctx, lead) // the command reports a cancellation
	began := now()
	err := t.command(t.ctx, "--restart", t.Restart)
	took = since(began)
	stop(cmp.Or(all.Wait(), err))
	return requests, responses, took
}

// retryAfterRestart verifies that each request succeeds and takes effect once, whatever its first
// attempt returned. It reports whether any had taken effect without returning a success.
func retryAfterRestart(t *trial, requests []request, responses []response) (interrupted bool) {
	const when = "a restart"

	acknowledged := t.want // the side effects that a successful response accounts for
	for i, r := range requests {
		t.expect(r)
		if responses[i].ok() {
			acknowledged++
		}
	}
	made := t.made(t.ctx) // counted before any retry can add to it

	patience := cmp.Or(t.Wait, defaultCrashWait)
	for i, r := range requests {
		switch got := t.retry(r, patience); {
		case got.outcome == failed && !responses[i].ok():
			stop(fmt.Errorf("%v after %s, the retry still returned %s: "+
				"if the server needs longer to recover, raise --wait; "+
				"if only an operator can recover the request, use --skip server-killed",
				patience, when, got))
		case !got.ok():
			t.fail(neverLearns, "after %s, the retry returned %s "+
				"(if the server keeps an idempotency key locked for longer than %v, raise --wait)",
				when, got, patience)
		case responses[i].ok():
			t.compare(responses[i], got, "the retry after "+when)
		default:
			// Counting also remembers the records seen, before later ones push them off the page.
			t.made(t.ctx)
		}
	}

	t.verify(when)
	return t.counter.kind != noCounter && made > float64(acknowledged)+tolerance
}
