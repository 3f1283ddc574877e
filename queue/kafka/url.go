package kafka

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// ParseURL returns the topic and the client options (brokers, TLS, SASL) of a URL; see [Open].
func ParseURL(raw string) (topic string, options []kgo.Opt, err error) {
	u, err := url.Parse(raw)
	if err != nil { // err would reveal the password
		return "", nil, errors.New("malformed URL; use kafka://HOST:PORT/TOPIC, and percent-encode any special characters in the password")
	}
	if u.Scheme != "kafka" && u.Scheme != "kafka+ssl" || u.Host == "" {
		return "", nil, errors.New("URL must be kafka://HOST:PORT/TOPIC or kafka+ssl://HOST:PORT/TOPIC")
	}
	options = []kgo.Opt{
		kgo.SeedBrokers(strings.Split(u.Host, ",")...),
		kgo.ClientID("retryproof"),
		kgo.MetadataMinAge(250 * time.Millisecond), // find a new leader before callers time out
	}
	if u.Scheme == "kafka+ssl" {
		options = append(options, kgo.DialTLS())
	}
	if u.User != nil {
		m, err := mechanism(u)
		if err != nil {
			return "", nil, err
		}
		options = append(options, kgo.SASL(m))
	}
	return strings.Trim(u.Path, "/"), options, nil
}

// mechanism returns the SASL mechanism that the URL's sasl parameter names, with the URL's
// credentials. PLAIN is the default only with TLS.
func mechanism(u *url.URL) (sasl.Mechanism, error) {
	password, _ := u.User.Password()
	secret := scram.Auth{User: u.User.Username(), Pass: password}
	name := u.Query().Get("sasl")
	if name == "" && u.Scheme == "kafka+ssl" {
		name = "PLAIN"
	}
	switch strings.ToUpper(name) {
	case "":
		return nil, errors.New("a URL with credentials but without TLS must set the sasl parameter to SCRAM-SHA-256, " +
			"SCRAM-SHA-512 or PLAIN (which sends the password in clear text)")
	case "PLAIN":
		return plain.Auth{User: secret.User, Pass: secret.Pass}.AsMechanism(), nil
	case "SCRAM-SHA-256":
		return secret.AsSha256Mechanism(), nil
	case "SCRAM-SHA-512":
		return secret.AsSha512Mechanism(), nil
	default:
		return nil, fmt.Errorf("unsupported sasl=%s in the URL; use PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512", name)
	}
}
