package serve

import (
	"errors"
	"net/http"

	"github.com/retryproof/retryproof/admin"
)

// newConsole returns the library's console, which is served at /admin/.
func (s *service) newConsole() (http.Handler, error) {
	return admin.New(s.system.Client()).Handler(admin.Config{
		Authorize: s.authorizeOperator,
		Challenge: `Basic realm="operator token as the password"`,
	})
}

// authorizeOperator accepts an operator's token as a bearer token or, for browsers, as a password.
func (s *service) authorizeOperator(r *http.Request) (string, error) {
	who, known := s.tokens.bearer(r)
	name, ok := who.name, known && who.role == operator
	if _, password, basic := r.BasicAuth(); basic {
		name, ok = s.tokens.as(operator)(password)
	}

	if !ok {
		s.metrics.Add("retryproof_unauthorized_total", 1)
		return "", errors.New("not an operator's token")
	}
	return "operator " + name, nil
}
