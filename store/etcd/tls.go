package etcd

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// tlsConfig returns the TLS configuration for a URL, or nil for etcd://.
func tlsConfig(u *url.URL) (*tls.Config, error) {
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, errors.New("etcd: the URL's parameters are malformed; percent-encode special characters")
	}
	for name := range query { // order: any unknown name is an error
		if name != "cacert" && name != "cert" && name != "key" {
			return nil, errors.New("etcd: the URL has an unknown parameter; use cacert, cert or key")
		}
	}

	switch {
	case u.Scheme != "etcds" && len(query) > 0:
		return nil, errors.New("etcd: TLS is configured, but etcd:// is not encrypted; use etcds://")
	case u.Scheme != "etcds":
		return nil, nil
	}

	files := transport.TLSInfo{TrustedCAFile: query.Get("cacert"), CertFile: query.Get("cert"), KeyFile: query.Get("key")}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, fmt.Errorf("etcd: load the URL's cacert, cert and key files: %w", err)
	}
	return config, nil
}
