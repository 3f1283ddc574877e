package checkurl

import (
	"errors"
	"fmt"
	"time"
)

// This file decides whether an observation is the server's fault.

// maxRuns is the maximum number of times that an experiment runs while trying to reproduce a wrong
// number of side effects.
const maxRuns = 4

// try runs an experiment. Before it reports a wrong number of side effects as a server defect, it
// verifies that the counter (--count or --count-command) is reliable, and repeats the experiment if
// other traffic or a delay could explain the number.
func (p *prober) try(e experiment) (*trial, error) {
	var suspects []*miscount // the wrong counts of earlier runs, not yet blamed on the server
	var suspected time.Time  // when the first run with a miscount began
	for run := 1; ; run++ {
		t := &trial{prober: p, patient: suspects != nil}
		began := now()
		err := catch(func() {
			t.reset()
			e.run(t)
			t.finish()
		})

		var m *miscount
		if !errors.As(err, &m) {
			// After a wrong count, one correct run is not enough to pass, so the loop goes on.
			if err != nil || suspects == nil {
				return t, t.confirm(err)
			}
		} else {
			// Other clients' traffic may have caused the wrong count. recurrence is how long
			// checkCounter should watch for such traffic. Random traffic that disturbed a run is likely
			// to recur within a few times the run's duration. Periodic traffic that disturbed two runs
			// must recur within the time that those runs span.
			recurrence, reproduced := 3*since(began), m.reproduces(suspects)
			if reproduced {
				recurrence = max(recurrence, since(suspected))
			}
			if err := catch(func() { p.checkCounter(m, recurrence) }); err != nil {
				return t, err
			}

			// Extra records that carry this run's {unique} values cannot come from other traffic.
			attributed := m.excess() && p.counter.kind != byTotal
			if attributed || reproduced {
				return t, m.finding()
			}
			suspects = append(suspects, m)
			if len(suspects) == 1 {
				suspected = began
			}
		}

		if run == maxRuns || since(began) > 10*time.Minute {
			return t, fmt.Errorf("%s, but this wrong number of side effects was not reproduced by repeating the test: %s",
				suspects[0].Error(), counterHint)
		}
	}
}

// reproduces reports whether m, a test run's wrong count of side effects, also occurred in earlier
// runs of that test. An earlier count matches if it and m are both too high or both too low.
// Unrelated traffic can distort any one count, so this takes one match at the same point in the
// test as m, or two matches anywhere in the test.
func (m *miscount) reproduces(earlier []*miscount) bool {
	alike := 0
	for _, e := range earlier {
		if e.excess() != m.excess() {
			continue
		}
		alike++
		if alike == 2 || e.when == m.when {
			return true
		}
	}
	return false
}

func (m *miscount) finding() error {
	if m.excess() {
		return violation(paidTwice, "%v", m)
	}
	return violation(notExecuted, "%v", m)
}

// confirm double-checks err if it describes a defect of the server under test, and returns the
// error to report. If there were too many side effects, it adds their number to the description. A
// failed retry is not reported as a defect if a new, ordinary request fails too, for example
// because the bearer token has expired.
func (t *trial) confirm(err error) error {
	var f *finding
	if !errors.As(err, &f) {
		return err
	}

	_ = catch(func() { // the defect stands even if its side effects cannot be counted
		if made, more := t.excess(); more {
			f.observed += fmt.Sprintf("; side effects: %.4g, expected %d", made, t.want)
			f.flag = "" // no --ignore-field can excuse an extra side effect
			if f.impact != "" {
				f.impact = paidTwice
			}
		}
	})

	// The impact neverLearns means that a retry has failed. Check that the server still accepts a new
	// request, and report that problem instead if it does not.
	if f.impact == neverLearns {
		if err := catch(func() { t.succeed(t.request(), t.shortWait()) }); err != nil {
			return err
		}
	}
	return f
}

// checkCounter stops the check if m, a wrong count of side effects, could be the fault of --count
// or --count-command and not of the server. The count must stay constant while nothing is sent, and
// must reflect one ordinary request correctly. recurrence estimates how long to watch the idle
// count to detect traffic from other clients.
func (p *prober) checkCounter(m *miscount, recurrence time.Duration) {
	unreliable := func(problem string) {
		stop(fatalf("%s, but the count is unreliable, because %s: %s", m.Error(), problem, counterHint))
	}

	// Check 1: a total must not change while the checker sends nothing.
	t := &trial{prober: p}
	t.reset()
	if p.counter.kind == byTotal {
		// Watch the total for one unbroken period of 10 seconds to 2 minutes. Several short periods are
		// no substitute, because periodic traffic can fall between them. One second is enough if side
		// effects were missing rather than extra, or if an earlier call has already watched for that
		// long.
		watch := min(max(recurrence, 10*time.Second), 2*time.Minute)
		if !m.excess() || watch <= p.counter.idle {
			watch = time.Second
		}

		p.counter.idle = max(p.counter.idle, watch)
		t.sleep(watch)
		if err := catch(func() { t.verify("") }); errors.As(err, new(*miscount)) {
			unreliable("the number of records also changes while no test requests are being sent")
		}
	}

	// Check 2: one ordinary request, which t.finish sends, must count as one side effect.
	before := p.read(p.ctx, p.sample.unique)
	err := catch(t.finish)
	if errors.As(err, new(*miscount)) {
		unreliable("the number of records is also wrong after a single valid request")
	}
	stop(err)

	if p.counter.kind != byRecord || m.excess() {
		return
	}

	// Check 3: a record that is missing from a full page may be on another page, unless this page
	// lists the newest records.
	if after := p.read(p.ctx, ""); after.total <= before.total && !t.listsNewest(after.records) {
		unreliable("the --count list no longer grows when a record is created")
	}
}

// listsNewest reports whether records, one page from the --count URL, shows the newest records and
// enough of them for one experiment: there are at least ten, and the current experiment created the
// first or the last.
func (t *trial) listsNewest(records []string) bool {
	const minPage = 10
	if len(records) < minPage {
		return false
	}

	ends := reading{records: []string{records[0], records[len(records)-1]}}
	for unique := range t.seen { // order: independent
		if ends.containing(unique) > 0 {
			return true
		}
	}

	return false
}
