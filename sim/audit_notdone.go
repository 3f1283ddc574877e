package sim

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
)

// A response that reports a request as not executed is a guarantee: the operation has not run, and
// will not run unless the client sends it again. This file checks that guarantee.

// requestHistory tracks the requests for one operation.
type requestHistory struct {
	handlers        []*Process    // processes that are handling a request now
	reportedNotDone bool          // the guarantee was given, and no request has arrived since
	executedAt      time.Duration // 0 if the processor has not executed the operation
	rowLost         bool          // a failover lost the row, so the service cannot know the history
}

// requested returns the ID of the operation that m requests, or "".
func requested(m Message) string {
	id, _, _ := strings.Cut(strings.TrimPrefix(m.Path, "/payments/"), "/")
	switch {
	case m.Method != "":
		return ""
	case m.Path == "/payments":
		return string(derivedID(m.Token, m.Key))
	case strings.HasSuffix(m.Path, "/cancel"):
		return id + ":cancel"
	case strings.HasSuffix(m.Path, "/refunds"):
		scope := retryproof.Scope{Endpoint: m.Path[1:], Caller: m.Token, Key: retryproof.Key(m.Key)}
		return string(retryproof.DeriveScoped("ref", scope))
	}
	return ""
}

// arrived records a new request, which ends any earlier guarantee.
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

// served records a response. It is a guarantee only if no other request is being handled.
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
		a.violate(ViolationFalseNotDone, "%s was executed and later reported as not executed", id)
	}
}

// reportsNotDone reports whether the response states that the operation was not executed. That
// statement is made to people, in prose, so a test checks that these phrases still occur.
func reportsNotDone(r Reply) bool {
	return r.Status >= 500 &&
		(bytes.Contains(r.Body, []byte("nothing ran")) || bytes.Contains(r.Body, []byte("no money was moved")))
}

// executed records that the processor executed the operation.
func (a *auditor) executed(id string) {
	history := a.requests[id]
	if history == nil {
		return
	}

	history.executedAt = a.w.now
	if history.reportedNotDone {
		a.violate(ViolationFalseNotDone, "%s was reported as not executed, then executed without a retry", id)
	}
}
