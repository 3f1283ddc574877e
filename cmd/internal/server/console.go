package server

import (
	"errors"
	"net/http"

	"github.com/retryproof/retryproof/admin"
)

// Console returns the handler of the admin web console. It accepts an operator's token as a bearer
// token or, for browsers, as the Basic authentication password.
func Console(ops *admin.Admin, tokens *Tokens, metrics *Metrics) (http.Handler, error) {
	authorize := func(r *http.Request) (string, error) {
		who, known := tokens.Bearer(r)
		name, ok := who.Name, known && who.Role == Operator
		if _, password, basic := r.BasicAuth(); basic {
			name, ok = tokens.As(Operator)(password)
		}

		if !ok {
			metrics.Add("retryproof_unauthorized_total", 1)
			return "", errors.New("the bearer token or password is missing or is not an operator's token")
		}
		return "operator " + name, nil
	}

	return ops.Handler(admin.Config{
		Authorize: authorize,
		Challenge: `Basic realm="operator token as the password"`,
	})
}
