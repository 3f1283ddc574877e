package sim

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
)

// A response that reports a request as not executed is a guarantee: the operation has not run, and
// will not run unless the client sends it again. This file checks that guarantee.

// requestHistory tracks the HTTP requests for one payment or refund, so that the auditor can verify
// any response that reports the payment or refund as not executed.
type requestHistory struct {
	// handlers are the processes that are currently handling a request for the operation.
	handlers []*Process
	// reportedNotDone is set if a response reported the operation as not executed, and no request
	// for it has arrived since.
	reportedNotDone bool
	// executedAt is when the payment processor executed the operation, or 0 if it has not.
	executedAt time.Duration
	// rowLost is set if the payment or refund had no database row after a failover, so the service
	// cannot know whether it was executed.
	rowLost bool
}

// requested returns the ID of the payment or refund that the HTTP request m would create, or "" for
// any other request.
func requested(m Message) string {
	switch {
	case m.Method != "": // an empty method means POST
		return ""
	case m.Path == "/payments":
		return string(derivedID(m.Token, m.Key))
	case strings.HasSuffix(m.Path, "/refunds"):
		scope := retrytype.Scope{Endpoint: m.Path[1:], Caller: m.Token, Key: retrytype.Key(m.Key)}
		return string(payments.RefundID(scope))
	}
	return ""
}

// arrived records that process p has received a request for operation id. The operation may now
// execute even if an earlier response reported it as not executed.
func (a *auditor) arrived(p *Process, id string) {
	if id == "" {
		return
	}

	history := a.requests[id]
	if history == nil {
		history = &requestHistory{}
		a.requests[id] = history
	}
	history.reportedNotDone = false
	history.handlers = append(history.handlers, p)
}

// served records process p's response to a request for operation id. A response that reports the
// operation as not executed is a promise. It is a violation if the operation had executed before the
// request began, or if it executes before the client retries; [auditor.executed] checks the latter.
// The promise is not checked while another request for the operation is in progress, or if a failover
// has lost the operation's row.
func (a *auditor) served(p *Process, id string, r Reply) {
	if id == "" {
		return
	}

	history := a.requests[id]
	history.handlers = remove(slices.DeleteFunc(history.handlers, (*Process).Dead), p)
	if !reportsNotDone(r) || len(history.handlers) > 0 || history.rowLost {
		return
	}

	history.reportedNotDone = history.executedAt == 0
	if history.executedAt > 0 && history.executedAt < r.Began {
		a.violate(ViolationFalseNotDone, "payment or refund %s was executed and later reported as not executed", id)
	}
}

// reportsNotDone reports whether the response states that the operation was not executed. It
// matches phrases in the human-readable error message, so a test checks that the service still uses
// them.
func reportsNotDone(r Reply) bool {
	return r.Status >= 500 &&
		(bytes.Contains(r.Body, []byte("nothing ran")) || bytes.Contains(r.Body, []byte("no money was moved")))
}

// executed records that the payment processor executed operation id. That is a violation if a
// response reported it as not executed and the client has not retried since.
func (a *auditor) executed(id string) {
	history := a.requests[id]
	if history == nil {
		return
	}

	history.executedAt = a.w.now
	if history.reportedNotDone {
		a.violate(ViolationFalseNotDone, "payment or refund %s was reported as not executed, "+
			"but was then executed although the client had not retried", id)
	}
}
