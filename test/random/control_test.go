package random

// These tests show that a rule which accepts a history still rejects the nearest one that does harm.

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
)

func TestOracle_AcceptsAnUnknownOutcomeOnlyWithAReason(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		api    feature
		result callResult
		window time.Duration
		died   bool // after a background claim
		want   bool
	}{
		"killed before it could store a rejection": {api: viaServe, result: callRejected, window: time.Hour, died: true, want: true},
		"lived to store a rejection":               {api: viaServe, result: callRejected, window: time.Hour},
		"killed in a claim that could only search": {api: viaServe, result: callRejected, died: true},

		"a handler's timeout behind the library's calls": {api: viaMiddleware, result: callOverloaded, want: true},
		"the library's timeout behind its own calls":     {api: viaStart, result: callOverloaded},
		"a handler's call that the library cut short":    {api: viaMiddleware, result: callCutShort},
	} {
		w := &world{}
		p := &provider{world: w, window: c.window}
		p.settings.sendsOnce = true
		v := view{
			job:    &job{api: c.api, provider: p},
			facts:  facts{calls: []call{{result: c.result}}},
			world:  w,
			record: admin.Request{ID: "op_1"},
		}
		if c.died {
			w.diedRecovering.Store(v.record.ID, true)
		}

		if got := v.hasReasonToBeUnknown(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
