package checkurl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file has the experiments that break the server with the user's commands.

func (p *prober) command(ctx context.Context, flag, command string) error {
	if err := p.shell(ctx, command, nil); err != nil {
		return fatalf("%s: %w", flag, err)
	}
	return nil
}

// duringOutage runs the --outage command, sends each request once, and then always runs the
// --repair command. It returns the responses.
func duringOutage(ctx context.Context, t *trial, requests ...request) (responses []response, err error) {
	defer func() { // also after Ctrl-C, or an --outage that failed halfway
		err = errors.Join(err, t.command(context.WithoutCancel(ctx), "--repair", t.Repair))
	}()
	if err := t.command(ctx, "--outage", t.Outage); err != nil {
		return nil, err
	}

	for _, r := range requests {
		// A paused database makes requests hang instead of fail.
		bounded, cancel := context.WithTimeout(ctx, t.shortWait())
		got, err := t.send(bounded, r, delivery{})
		cancel()
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return nil, err
		}
		responses = append(responses, got)
	}

	return responses, nil
}

func serverError(ctx context.Context, t *trial) error {
	const when = "an outage"

	// Retries during the outage catch a server that skips deduplication when its key store is down.
	earlier, r := t.request(), t.request()
	first, err := t.create(ctx, earlier)
	if err != nil {
		return err
	}
	if err := t.verify(ctx, "an ordinary request"); err != nil {
		return err
	}

	during, err := duringOutage(ctx, t, r, r, earlier)
	if err != nil {
		return err
	}
	if _, err := t.create(ctx, t.request()); err != nil { // waits for the server to recover
		return err
	}
	if err := t.agree(ctx, earlier, []response{first, during[2]}, when, t.wait()); err != nil && !isExcess(err) {
		return err
	}

	// Simultaneous retries catch a race in taking over the failed attempt's key.
	t.expect(r)
	after, err := t.together(ctx, slices.Repeat([]request{r}, 5))
	if err != nil {
		return err
	}

	last, err := t.retry(ctx, r, t.wait())
	if err != nil {
		return err
	}
	if last.outcome == failed && last.status != 0 {
		// Some APIs store failures by design. That is safe unless the request was also repeated.
		if made, more, err := t.excess(ctx); err != nil || more {
			return cmp.Or(err, error(&miscount{when: when, made: made, want: t.want}))
		}
		t.warn("", "the retry still returned %s, %v after --repair had ended the outage", last, t.wait())
		return t.reset(ctx)
	}

	patience := time.Duration(0) // the retry above has already waited for t.wait()
	if !last.ok() && t.Wait == 0 {
		patience = defaultCrashWait - defaultWait // the outage may have left the key locked
	}
	if err := t.agree(ctx, r, slices.Concat(during[:2], after), when, max(patience, t.quiet())); err != nil {
		return err
	}

	if !slices.ContainsFunc(during, func(got response) bool { return !got.ok() }) {
		return errors.New("every request succeeded during the outage: check that --outage breaks the server")
	}

	return nil
}

// isExcess reports whether err means that more side effects were counted than expected. Callers
// ignore such an error while another request, whose outcome is unknown, could have caused the extra
// side effect.
func isExcess(err error) bool {
	var m *miscount
	return errors.As(err, &m) && m.excess()
}

func serverKilled(ctx context.Context, t *trial) error {
	interrupted := false
	for _, m := range t.moments(0.2, 0.5, 0.8) {
		r := t.request()
		t.expect(r)

		var inFlight sync.WaitGroup
		var first response
		var sendErr error
		waiting, responded := context.WithCancel(ctx)
		inFlight.Go(func() {
			defer responded()
			first, sendErr = t.send(ctx, r, delivery{})
		})

		m.reached(waiting)
		err := t.command(ctx, "--restart", t.Restart)
		inFlight.Wait()
		if err := cmp.Or(err, sendErr); err != nil {
			return err
		}

		interrupted = interrupted || !first.ok()
		if err := retryAfterRestart(ctx, t, r, first, "a restart "+m.name); err != nil {
			return err
		}
	}

	// The command may take longer to kill the server than a request takes to finish.
	for round := 0; round < 2 && !interrupted; round++ {
		r, last, err := restartUnderLoad(ctx, t)
		if err != nil {
			return err
		}

		interrupted = !last.ok()
		if err := retryAfterRestart(ctx, t, r, last, "a restart during a series of requests"); err != nil {
			return err
		}
	}

	if !interrupted {
		t.gaps = append(t.gaps, gap{What: "the --restart command never interrupted a running request",
			Flag: "a --restart command that stops the server with kill -9"})
	}

	return nil
}

// restartUnderLoad sends new requests one after another while the --restart command runs, until one
// fails. It returns the last request and its response.
func restartUnderLoad(ctx context.Context, t *trial) (r request, last response, err error) {
	const maxSeries = 100

	restarted := make(chan error, 1)
	go func() { restarted <- t.command(ctx, "--restart", t.Restart) }()

	for sent := 1; ; sent++ {
		r = t.request()
		last, err = t.send(ctx, r, delivery{})
		if err != nil || !last.ok() || len(restarted) > 0 || sent == maxSeries {
			t.expect(r)
			return r, last, cmp.Or(<-restarted, err)
		}

		if t.counter.kind == byTotal { // other counters see only the requests that are watched
			t.want++
		}
	}
}

// retryAfterRestart retries r after a server restart and verifies that it succeeds and takes effect
// exactly once, whatever its first attempt returned.
func retryAfterRestart(ctx context.Context, t *trial, r request, first response, when string) error {
	patience := cmp.Or(t.Wait, defaultCrashWait)
	got, err := t.retry(ctx, r, patience)
	switch {
	case err != nil:
		return err
	case got.outcome == failed && !first.ok():
		return fmt.Errorf("%v after %s, the retry still returned %s: "+
			"if the server needs longer to recover, raise --wait; "+
			"if only an operator can recover the request, use --skip server-killed",
			patience, when, got)
	case !got.ok():
		return violation(neverLearns, "after %s, the retry returned %s "+
			"(if the server keeps an idempotency key locked for longer than %v, raise --wait)",
			when, got, patience)
	}

	return t.agree(ctx, r, []response{first, got}, when, t.wait())
}
