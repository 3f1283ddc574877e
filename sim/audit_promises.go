package sim

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
)

// sends are the requests for one effect, as far as a promise about it depends on them.
type sends struct {
	// under are the processes that serve one now. What a dead one has begun is nobody's
	// request any more.
	under []*Process
	// promised: the last word that anybody got is that nothing ran.
	promised bool
	// ranAt is when it ran; 0 when it has not.
	ranAt time.Duration
	// forgotten: the row was lost with a Region, so that nobody knows of what had run.
	forgotten bool
}

// requested names the effect that a request asks for; "" when it asks for none.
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
		return string(retryproof.DeriveScoped("ref", retryproof.Scope{Endpoint: m.Path[1:], Caller: m.Token, Key: retryproof.Key(m.Key)}))
	}
	return ""
}

// arrived: a process begins to serve a request. Whatever was said before, somebody asks
// for the effect now.
func (a *auditor) arrived(p *Process, id string) {
	if id == "" {
		return
	}
	s := a.sends[id]
	if s == nil {
		s = &sends{}
		a.sends[id] = s
	}
	s.promised = false
	s.under = append(slices.DeleteFunc(s.under, (*Process).Dead), p)
}

// served: a request for an effect has its answer. That nothing ran is
// a promise when nobody else is asking: it holds for what was sent before, too.
func (a *auditor) served(p *Process, id string, r Reply) {
	if id == "" {
		return
	}
	s := a.sends[id]
	s.under = remove(slices.DeleteFunc(s.under, (*Process).Dead), p)
	if !saysNothingRan(r.Body) || len(s.under) > 0 {
		return
	}
	s.promised = s.ranAt == 0 && !s.forgotten
	if s.ranAt > 0 && s.ranAt < r.Began && !s.forgotten {
		a.harm(ViolationToldNothingRan, "%s had run, and its buyer was told that nothing ran", id)
	}
}

// saysNothingRan reports an answer from which a person learns that nothing ran.
func saysNothingRan(body []byte) bool {
	return bytes.Contains(body, []byte("nothing ran"))
}

// ran: the processor did what a payment or a refund asks for.
func (a *auditor) ran(id string) {
	s := a.sends[id]
	if s == nil {
		return
	}
	if s.ranAt = a.w.now; s.promised {
		a.harm(ViolationToldNothingRan, "%s ran after its buyer was told that nothing ran, and had sent nothing more", id)
	}
}
