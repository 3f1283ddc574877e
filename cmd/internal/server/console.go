package server

import (
	"errors"
	"net/http"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

// Console returns the configuration of the operator console. It accepts an operator's token as a
// bearer token or, for browsers, as the Basic authentication password. A viewer's token only reads.
func Console(tokens *Tokens, metrics *Metrics) admin.Config {
	authorize := func(r *http.Request) (string, error) {
		who, ok := tokens.operator(r)
		if !ok {
			metrics.Add("retryproof_unauthorized_total", 1)
			return "", errors.New("the bearer token or password is missing or is not an operator's token")
		}

		reads := r.Method == http.MethodGet || r.Method == http.MethodHead
		if who.Role == Viewer && !reads {
			return "", retrytype.Reject(retrytype.CodeForbidden, "this token is read-only", nil)
		}
		return "operator " + who.Name, nil
	}

	return admin.Config{
		Authorize: authorize,
		Challenge: `Basic realm="operator token as the password"`,
	}
}

// operator authenticates an operator or a viewer.
func (t *Tokens) operator(r *http.Request) (Identity, bool) {
	// Proxies disagree about which of several Authorization headers applies.
	if len(r.Header.Values("Authorization")) != 1 {
		return Identity{}, false
	}

	who, known := t.Bearer(r)
	if _, password, basic := r.BasicAuth(); basic {
		who, known = t.owner(password)
	}
	isStaff := who.Role == Operator || who.Role == Viewer
	return who, known && isStaff
}
