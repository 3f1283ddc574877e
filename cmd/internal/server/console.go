package server

import (
	"errors"
	"net/http"

	"github.com/retryproof/retryproof/admin"
)

// Console returns the configuration of the operator console. It accepts an operator's token as a
// bearer token or, for browsers, as the Basic authentication password.
func Console(tokens *Tokens, metrics *Metrics) admin.Config {
	authorize := func(r *http.Request) (string, error) {
		who, known := tokens.Bearer(r)
		name, ok := who.Name, known && who.Role == Operator
		if _, password, basic := r.BasicAuth(); basic {
			name, ok = tokens.As(Operator)(password)
		}

		// Proxies disagree about which of several Authorization headers applies.
		if !ok || len(r.Header.Values("Authorization")) > 1 {
			metrics.Add("retryproof_unauthorized_total", 1)
			return "", errors.New("the bearer token or password is missing or is not an operator's token")
		}
		return "operator " + name, nil
	}

	return admin.Config{
		Authorize: authorize,
		Challenge: `Basic realm="operator token as the password"`,
	}
}
