package saga_test

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/saga"
)

func order() saga.Definition {
	return saga.Definition{Name: "order", Steps: []saga.Step{
		{Name: "seat", Action: done, Cancel: done},
		{Name: "look", Action: done},
		{Name: "charge", Action: done, Cancel: done, CancelName: "refund", MaxAttempts: 3},
		{Name: "ticket", Action: done},
	}}
}

func entry(step string, state saga.EntryState, attempts int) saga.Entry {
	return saga.Entry{Step: step, Key: "o_1:" + step, State: state, Attempts: attempts}
}

func undo(step, name string, state saga.EntryState) saga.Entry {
	return saga.Entry{Step: step, Cancel: true, Key: "o_1:cancel:" + name, State: state, Attempts: 1}
}

func TestNext_Decisions(t *testing.T) {
	t.Parallel()
	type want struct {
		command saga.Command
		step    int
		cancel  bool
		to      saga.State
	}

	seat, look := entry("seat", saga.Done, 1), entry("look", saga.Done, 1)
	tests := map[string]struct {
		state saga.State
		log   []saga.Entry
		want  want
	}{
		"a new saga begins with its first step": {saga.Running, nil, want{command: saga.Act}},
		"DONE is not called again": {
			saga.Running,
			[]saga.Entry{seat},
			want{command: saga.Act, step: 1},
		},
		"STARTED is called again": {
			saga.Running,
			[]saga.Entry{seat, entry("look", saga.Started, 9)},
			want{command: saga.Act, step: 1},
		},
		"UNKNOWN is called again": {
			saga.Running,
			[]saga.Entry{seat, entry("look", saga.Unknown, 9)},
			want{command: saga.Act, step: 1},
		},
		"a rejection starts compensation": {
			saga.Running,
			[]saga.Entry{seat, look, entry("charge", saga.Rejected, 1)},
			want{command: saga.Compensate, to: saga.Compensating},
		},
		"UNKNOWN is retried below MaxAttempts": {
			saga.Running,
			[]saga.Entry{seat, look, entry("charge", saga.Unknown, 2)},
			want{command: saga.Act, step: 2},
		},
		"UNKNOWN at MaxAttempts compensates": {
			saga.Running,
			[]saga.Entry{seat, look, entry("charge", saga.Unknown, 3)},
			want{command: saga.Compensate, to: saga.Compensating},
		},
		"STARTED at MaxAttempts compensates": {
			saga.Running,
			[]saga.Entry{seat, look, entry("charge", saga.Started, 3)},
			want{command: saga.Compensate, to: saga.Compensating},
		},
		"DONE at MaxAttempts continues": {
			saga.Running,
			[]saga.Entry{seat, look, entry("charge", saga.Done, 3)},
			want{command: saga.Act, step: 3},
		},
		"all DONE is COMPLETED": {
			saga.Running,
			[]saga.Entry{seat, look, entry("charge", saga.Done, 1), entry("ticket", saga.Done, 1)},
			want{command: saga.Finish, to: saga.Completed},
		},
		"the rejected step is compensated first": {
			saga.Compensating,
			[]saga.Entry{seat, look, entry("charge", saga.Rejected, 1)},
			want{command: saga.Act, step: 2, cancel: true},
		},
		"an UNKNOWN step is compensated": {
			saga.Compensating,
			[]saga.Entry{seat, look, entry("charge", saga.Unknown, 3)},
			want{command: saga.Act, step: 2, cancel: true},
		},
		"a rejected compensation is retried": {
			saga.Compensating,
			[]saga.Entry{seat, look, entry("charge", saga.Done, 1), undo("charge", "refund", saga.NotDone)},
			want{command: saga.Act, step: 2, cancel: true},
		},
		"an UNKNOWN compensation is called again": {
			saga.Compensating,
			[]saga.Entry{seat, look, entry("charge", saga.Done, 1), undo("charge", "refund", saga.Unknown)},
			want{command: saga.Act, step: 2, cancel: true},
		},
		"a step without compensation is skipped": {
			saga.Compensating,
			[]saga.Entry{seat, look, entry("charge", saga.Done, 1), undo("charge", "refund", saga.Done)},
			want{command: saga.Act, cancel: true},
		},
		"all undone is COMPENSATED": {
			saga.Compensating,
			[]saga.Entry{seat, look, undo("seat", "seat", saga.Done)},
			want{command: saga.Finish, to: saga.Compensated},
		},
		"nothing begun is COMPENSATED": {
			saga.Compensating,
			nil,
			want{command: saga.Finish, to: saga.Compensated},
		},
		"COMPLETED is final": {
			saga.Completed,
			[]saga.Entry{seat},
			want{command: saga.Nothing},
		},
		"COMPENSATED is final": {saga.Compensated, nil, want{command: saga.Nothing}},
		"a step that the definition lacks": {
			saga.Running,
			[]saga.Entry{entry("hotel", saga.Done, 1)},
			want{command: saga.Incompatible},
		},
		"steps in another order": {
			saga.Running,
			[]saga.Entry{look, seat},
			want{command: saga.Incompatible},
		},
		"a compensation with another key": {
			saga.Compensating,
			[]saga.Entry{seat, undo("seat", "release", saga.Unknown)},
			want{command: saga.Incompatible},
		},
		"a compensation that the definition lacks": {
			saga.Compensating,
			[]saga.Entry{seat, look, undo("look", "look", saga.Unknown)},
			want{command: saga.Incompatible},
		},
		"an invalid state": {"LOST", nil, want{command: saga.Incompatible}},
	}

	for name, test := range tests { // order: parallel
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rec := saga.Record{ID: "o_1", Name: "order", State: test.state, Log: test.log, NextAt: start}
			d := saga.Next(order(), rec, start)
			check(t, "the decision", want{d.Command, d.Step, d.Cancel, d.To}, test.want)
			if d.Command == saga.Act {
				rec.NextAt = start.Add(time.Microsecond)
				d := saga.Next(order(), rec, start)
				check(t, "before it is due", d.Command, saga.Wait)
				check(t, "until", d.Until, rec.NextAt)
			}
		})
	}
}

func TestState_Final(t *testing.T) {
	t.Parallel()
	for _, from := range []saga.State{saga.Running, saga.Compensating, saga.Completed, saga.Compensated} {
		check(t, string(from)+" is final", from.Final(), from == saga.Completed || from == saga.Compensated)
	}
}
