package idempotency

import (
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof"
)

// ParseRegion reads the address of a Region, to which credentials may go: https://…, or http://… on this
// machine.
func ParseRegion(address string) (*url.URL, error) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return nil, errors.New("the address cannot be read: it is https://HOST, with a path if need be")
	}
	if ip := net.ParseIP(u.Hostname()); u.Scheme == "https" || u.Scheme == "http" && (u.Hostname() == "localhost" || ip != nil && ip.IsLoopback()) {
		u.Path, u.RawPath = strings.TrimSuffix(u.Path, "/"), strings.TrimSuffix(u.RawPath, "/")
		return u, nil
	}
	return nil, errors.New("credentials go there: the address must begin with https://, or be http://localhost")
}

// atHome sends a request, and once more where its caller is at home.
func (t *Transport) atHome(r *http.Request) (*http.Response, error) {
	resp, err := t.config.Base.RoundTrip(r)
	home := t.homeOf(resp)
	if home == nil {
		return resp, err
	}
	there := r.Clone(r.Context())
	if there.URL, there.Host = home, ""; r.Body != nil && r.Body != http.NoBody {
		if r.GetBody == nil {
			return resp, err
		}
		if there.Body, err = r.GetBody(); err != nil {
			return resp, nil //nolint:nilerr // the first answer stands
		}
	}
	_ = resp.Body.Close()
	return t.config.Base.RoundTrip(there)
}

// homeOf is where an answer sends the request, in a Region that the configuration names: what ran nothing
// because its caller is at home there.
func (t *Transport) homeOf(resp *http.Response) *url.URL {
	var to *url.URL
	switch {
	case len(t.config.Regions) == 0 || resp == nil:
	case resp.StatusCode == http.StatusTemporaryRedirect || resp.StatusCode == http.StatusPermanentRedirect:
		to, _ = resp.Location()
	case resp.StatusCode == http.StatusConflict:
		if p, _ := ReadProblem(resp); p.Code == retryproof.CodeOtherRegion {
			to, _ = url.Parse(p.Home)
		}
	}
	if to == nil || to.User != nil || !slices.ContainsFunc(t.config.Regions, func(known string) bool {
		u, err := ParseRegion(known)
		return err == nil && u.Scheme == to.Scheme && u.Host == to.Host && (to.Path == u.Path || strings.HasPrefix(to.Path, u.Path+"/"))
	}) {
		return nil
	}
	return to
}
