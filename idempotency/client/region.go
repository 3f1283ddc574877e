package client

import (
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// ParseRegion parses the base URL of one Region of a multi-Region service, for Config.Regions.
// Because credentials are sent there, the scheme must be https, or http with a loopback host. A
// trailing slash is removed.
//
// Writable Regions are experimental: a minor release may redesign or remove them.
func ParseRegion(address string) (*url.URL, error) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return nil, errors.New("the URL of a regional endpoint must have the form https://HOST[/PATH]")
	}

	loopback := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	if u.Scheme != "https" && (u.Scheme != "http" || !loopback) {
		return nil, errors.New("credentials are sent to a regional endpoint, " +
			"so its URL must use https:// or http://localhost")
	}

	u.Path = strings.TrimSuffix(u.Path, "/")
	u.RawPath = strings.TrimSuffix(u.RawPath, "/")
	return u, nil
}

// sendToRegion sends r. If the response names one of Config.Regions as the Region that serves this
// caller (see homeRegionURL), it resends r there once.
func (t *Transport) sendToRegion(r *http.Request) (*http.Response, error) {
	resp, err := t.config.Base.RoundTrip(r)
	home := t.homeRegionURL(resp)
	if home == nil {
		return resp, err
	}

	redirected := r.Clone(r.Context())
	redirected.URL, redirected.Host = home, ""
	if r.Body != nil && r.Body != http.NoBody {
		if r.GetBody == nil {
			return resp, err
		}
		if redirected.Body, err = r.GetBody(); err != nil {
			return resp, nil //nolint:nilerr // fall back to the first response
		}
	}
	_ = resp.Body.Close()
	return t.config.Base.RoundTrip(redirected)
}

// homeRegionURL returns the target of a 307 or 308 redirect, or the URL in a 409 response with the
// code "other-region". It returns nil unless that URL belongs to one of Config.Regions.
func (t *Transport) homeRegionURL(resp *http.Response) *url.URL {
	var to *url.URL
	switch {
	case len(t.config.Regions) == 0 || resp == nil:
	case resp.StatusCode == http.StatusTemporaryRedirect || resp.StatusCode == http.StatusPermanentRedirect:
		to, _ = resp.Location()
	case resp.StatusCode == http.StatusConflict:
		if p := readProblem(resp); p.Code == retrytype.CodeOtherRegion {
			to, _ = url.Parse(p.Home)
		}
	}
	if to == nil || to.User != nil {
		return nil
	}

	configured := slices.ContainsFunc(t.config.Regions, func(address string) bool {
		u, err := ParseRegion(address)
		return err == nil && u.Scheme == to.Scheme && u.Host == to.Host &&
			strings.HasPrefix(to.Path+"/", u.Path+"/")
	})
	if !configured {
		return nil
	}
	return to
}
