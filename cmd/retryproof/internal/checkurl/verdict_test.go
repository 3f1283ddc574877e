package checkurl

import (
	"slices"
	"testing"
)

// A correct server may queue its mail, and so succeed while the mail server is down.
func TestServerError_SurvivedOutageIsIncomplete(t *testing.T) {
	t.Parallel()
	s := server{change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			s.commit(c, e)
			c.send(e.reply)
		}
	}}

	r := s.check(t, "--count", "/total", "--only", "server-error")
	if r.Outcome != outcomePass || !slices.Equal(r.codes(outcomeIncomplete), []string{"server-error"}) {
		t.Errorf("got %s, want a pass that lists the experiment as incomplete\n%s", r.Outcome, text(r))
	}
}

func TestAnonymous_ReportsStoredRejection(t *testing.T) {
	t.Parallel()
	for want, overwrites := range map[string]bool{outcomeWarn: false, outcomeFail: true} {
		s := server{change: func(s *shop) {
			s.scope = func(c *call) string { return c.key }
			s.handle = func(c *call) {
				c.key, _ = s.key(c)
				if c.user == "" && (overwrites || s.lookUp(c) == nil) {
					e := s.newEntry(c)
					e.finish(failure(401, "unauthenticated"))
					s.store(c, e)
				}
				s.deduplicate(c)
			}
		}}

		if r := s.check(t, "--count", "/total", "--only", "anonymous"); len(r.codes(want)) != 1 {
			t.Errorf("want the outcome %s\n%s", want, text(r))
		}
	}
}
