package proxy

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
	"github.com/theory/jsonpath"
	"golang.org/x/time/rate"

	"github.com/retryproof/retryproof/retrytype"
)

// An identifier returns the ID of the caller that sent a request, or "" if the request has no
// credentials. Invalid credentials are an error. Treating them as anonymous would make a retry with
// an expired token look like another caller's request, which would run again.
type identifier func(*http.Request) (string, error)

// unverifiedPrefix begins the caller ID of a request that is stored under its key alone; see
// [exchange.authenticate].
const unverifiedPrefix = "key:"

// userCaller returns the caller ID of a user. Normally that is the user's own ID, so that operators can
// find and erase the user's requests by it. An ID that starts with unverifiedPrefix gets the prefix
// "user:", so that it cannot equal a caller ID that the proxy derives from a key. An ID that already
// starts with "user:" gets the prefix too, so that no two users have the same caller ID.
func userCaller(id string) string {
	if strings.HasPrefix(id, unverifiedPrefix) || strings.HasPrefix(id, "user:") {
		return "user:" + id
	}
	return id
}

func unauthorized(message string, cause error) error {
	return retrytype.Reject(retrytype.CodeUnauthorized, message, cause)
}

// cannotIdentify returns the 503 error for credentials that cannot be checked because of an outage.
// It is not a 401, which would make clients discard valid credentials.
func cannotIdentify(cause error) error {
	return retrytype.Reject(retrytype.CodeUnavailable,
		"the credentials cannot be verified now; the request was not executed and can be retried", cause)
}

func (p *Proxy) newIdentifier(ctx context.Context) (identifier, error) {
	switch s := p.config.Caller; {
	case s.JWT != nil:
		return p.byJWT(ctx, *s.JWT)
	case s.ForwardAuth != nil:
		return p.byForwardAuth(*s.ForwardAuth), nil
	case s.Cookie != "":
		return p.byCookie, nil
	case s.Header != "":
		return p.byHeader, nil
	case s.APIKey != "":
		return p.byAPIKey, nil
	}
	return func(*http.Request) (string, error) { return "", nil }, nil
}

// byHeader identifies the caller by the user ID in the header that caller.header names. Only a
// trusted proxy may set that header.
func (p *Proxy) byHeader(r *http.Request) (string, error) {
	values := r.Header.Values(p.config.Caller.Header)
	blank := len(values) == 1 && values[0] == ""
	_, trusted := p.peer(r)

	switch {
	case len(values) == 0 || blank:
		return "", nil
	case !trusted:
		return "", unauthorized("the header that identifies the caller did not come from a trusted proxy", nil)
	case len(values) > 1:
		return "", unauthorized("the header that identifies the caller appears more than once", nil)
	}
	return userCaller(values[0]), nil
}

func (p *Proxy) byCookie(r *http.Request) (string, error) {
	return p.digest(cookieValues(r, p.config.Caller.Cookie)), nil
}

// cookieValues returns every value of the named cookie, because web frameworks disagree on which
// one to use when it is repeated. It parses the header itself: Request.CookiesNamed would skip
// values that other parsers accept, such as JSON.
func cookieValues(r *http.Request, name string) (values []string) {
	for _, line := range r.Header.Values("Cookie") {
		for pair := range strings.SplitSeq(line, ";") {
			if n, value, _ := strings.Cut(pair, "="); strings.TrimSpace(n) == name {
				values = append(values, strings.TrimSpace(value))
			}
		}
	}
	return values
}

var looksLikeJWT = regexp.MustCompile(`(^| )eyJ[\w-]+\.eyJ[\w-]+\.`)

func (p *Proxy) byAPIKey(r *http.Request) (string, error) {
	values := r.Header.Values(p.config.Caller.APIKey)
	if len(values) > 0 && looksLikeJWT.MatchString(values[0]) {
		p.warn("rejected a JWT as an API key, because a retry with a refreshed JWT would be rejected " +
			"as another caller's request; use caller.jwt instead of caller.api_key")
		return "", unauthorized("expected an API key, not a JWT", nil)
	}
	return p.digest(values), nil
}

// digest hashes a secret, or returns "" if it is empty. The hash is salted, so that it cannot be looked
// up in a precomputed table or matched across installations or upstreams.
func (p *Proxy) digest(values []string) string {
	if strings.Join(values, "") == "" {
		return ""
	}

	mac := hmac.New(sha256.New, fmt.Appendf(nil, "%s %s", p.state.db.ID(), p.config.service()))
	fmt.Fprintf(mac, "%q", values)
	return fmt.Sprintf("%x", mac.Sum(nil)[:20])
}

// byForwardAuth returns a function that identifies a request's caller. It sends the request's
// headers to the configured authentication endpoint, and reads the user's ID from the response. If
// the endpoint identifies no user, that is an error only for a request with an Authorization
// header; any other, such as one with an expired cookie, counts as having no credentials.
func (p *Proxy) byForwardAuth(auth forwardAuthSettings) identifier {
	find := p.config.source.JSONPath("caller.forward_auth.select", auth.Select)

	return func(r *http.Request) (string, error) {
		check, err := p.newSubrequest(r.Context(), r, auth.URL)
		if err != nil {
			return "", cannotIdentify(err)
		}
		check.Header.Set("X-Forwarded-Method", r.Method)
		check.Header.Set("X-Forwarded-Uri", r.URL.RequestURI())
		check.Header.Set("X-Forwarded-Host", cmp.Or(check.Header.Get("X-Forwarded-Host"), r.Host))
		check.Header.Del(auth.Header) // some services echo request headers

		status, header, body, err := p.fetch(check)
		denied := status == http.StatusUnauthorized || status == http.StatusForbidden ||
			status == http.StatusFound || status == http.StatusSeeOther ||
			status == http.StatusTemporaryRedirect

		id := header.Get(auth.Header)
		switch {
		case err != nil:
			return "", cannotIdentify(err)
		case denied:
			id = ""
		case status/100 != 2:
			return "", cannotIdentify(fmt.Errorf("caller.forward_auth.url returned %d", status))
		case find != nil:
			if id, err = selectID(find, body); err != nil {
				return "", cannotIdentify(fmt.Errorf("caller.forward_auth.url returned invalid JSON: %w", err))
			}
		}

		switch {
		case id != "":
			return userCaller(id), nil
		case r.Header.Get("Authorization") != "":
			return "", unauthorized("the credentials were rejected", nil)
		}
		return "", nil
	}
}

func selectID(find *jsonpath.Path, body []byte) (string, error) {
	value, err := decodeJSON(body)
	if err != nil {
		return "", err
	}
	nodes := find.Select(value)
	if len(nodes) != 1 {
		return "", nil
	}
	return idOf(nodes[0]), nil
}

// idOf returns a JSON string or number as text, and "" for any other value.
func idOf(value any) string {
	switch v := value.(type) {
	case string:
		return v
	case json.Number:
		return v.String()
	}
	return ""
}

// byJWT returns a function that verifies each request's JWT and identifies the caller by its issuer
// and claims (by default "sub"), which stay the same when the token is refreshed.
func (p *Proxy) byJWT(ctx context.Context, config jwtSettings) (identifier, error) {
	methods := []string{"HS256", "HS384", "HS512"}
	key := jwt.Keyfunc(func(*jwt.Token) (any, error) { return []byte(config.Secret), nil })

	if config.JWKSURL != "" {
		methods = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
		var err error
		if key, err = p.newKeySet(ctx, config.JWKSURL); err != nil {
			return nil, p.config.source.Wrap("caller.jwt.jwks_url", err)
		}
	}

	options := []jwt.ParserOption{
		jwt.WithValidMethods(methods),
		jwt.WithExpirationRequired(),
		jwt.WithLeeway(p.config.ClockSkew),
		jwt.WithJSONNumber(),
	}
	if config.Issuer != "*" {
		options = append(options, jwt.WithIssuer(config.Issuer))
	}
	if config.Audience != "" && config.Audience != "*" {
		options = append(options, jwt.WithAudience(config.Audience))
	}
	parser := jwt.NewParser(options...)

	return func(r *http.Request) (string, error) {
		tokens := r.Header.Values("Authorization")
		if config.Cookie != "" {
			tokens = cookieValues(r, config.Cookie)
		}
		if len(tokens) == 0 {
			return "", nil
		}
		if len(tokens) > 1 {
			return "", unauthorized("the request has more than one authentication token", nil)
		}

		token := tokens[0][strings.LastIndexByte(tokens[0], ' ')+1:] // without "Bearer "
		claims := jwt.MapClaims{}
		_, err := parser.ParseWithClaims(token, claims, key)
		switch {
		case errors.Is(err, errNoKeySet):
			return "", cannotIdentify(err)
		case errors.Is(err, jwt.ErrTokenExpired):
			return "", unauthorized("the authentication token has expired", err)
		case err != nil:
			return "", unauthorized("the authentication token is not valid", err)
		}
		return config.callerOf(claims)
	}, nil
}

// callerOf builds the caller ID from the claims of a verified token: its issuer, unless any issuer is
// accepted, followed by the configured claims.
func (s jwtSettings) callerOf(claims jwt.MapClaims) (string, error) {
	names := s.Claims
	if len(names) == 0 {
		names = []string{"sub"}
	}

	// A subject is unique only within its issuer (RFC 7519, section 4.1.2).
	var values []string
	if issuer := idOf(claims["iss"]); issuer != "" && s.Issuer != "*" {
		values = append(values, issuer)
	}
	for _, name := range names {
		value := idOf(claims[name])
		if value == "" {
			return "", unauthorized("the authentication token has no claim "+name, nil)
		}
		values = append(values, value)
	}
	return userCaller(joinPath(values)), nil
}

var errNoKeySet = errors.New("the key set at caller.jwt.jwks_url cannot be loaded")

// newKeySet loads the JWT verification keys (a JWK Set, RFC 7517) at address and refreshes them
// until ctx ends. An unreachable address is not an error, because the keys may be served by the
// upstream, which can start after the proxy.
func (p *Proxy) newKeySet(ctx context.Context, address string) (jwt.Keyfunc, error) {
	// Use a new connection for each download of the keys. Downloads are rare, and each would fail if it
	// reused a pooled connection that has stopped responding.
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.DisableKeepAlives = true

	client := &http.Client{Transport: transport}
	if parseWebURL(address).Host == p.config.upstream.Host {
		client.Transport = p.transport
	}

	var failures atomic.Int64
	logError := func(_ context.Context, err error) {
		failures.Add(1)
		p.warn("cannot load caller.jwt.jwks_url", "error", err)
	}

	set, err := keyfunc.NewDefaultOverrideCtx(ctx, []string{address}, keyfunc.Override{
		Client:                  client,
		HTTPTimeout:             subrequestTimeout,
		RefreshInterval:         5 * time.Minute,
		RefreshUnknownKID:       rate.NewLimiter(rate.Every(time.Second), 1),
		RateLimitWaitMax:        subrequestTimeout,
		RefreshErrorHandlerFunc: func(string) func(context.Context, error) { return logError },
	})
	if err != nil {
		return nil, err
	}

	return func(token *jwt.Token) (any, error) {
		before := failures.Load()
		key, err := set.Keyfunc(token)
		_, named := token.Header["kid"] // the token names its key
		if named && err == nil {
			return key, nil
		}

		// An unknown key ID makes Keyfunc reload the set. If that reload failed, the key may be a new
		// one, so the error must lead to a 503 rather than a 401.
		unsure := named && (failures.Load() > before || !errors.Is(err, jwkset.ErrKeyNotFound))
		loaded, _ := set.Storage().KeyReadAll(ctx) // empty after an error
		if unsure || len(loaded) == 0 {
			return nil, errNoKeySet
		}
		return key, err
	}, nil
}
