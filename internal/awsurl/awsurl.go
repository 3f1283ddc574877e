// Package awsurl parses URLs that identify AWS resources, such as
// dynamodb://eu-central-1/payments, sqs://eu-central-1/events.fifo.
package awsurl

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// Address is the parsed URL of an AWS resource, such as a DynamoDB table or an SQS queue.
type Address struct {
	// Region is the AWS region. If empty, the AWS SDK's default applies.
	Region string
	// Name is the table or queue name. It may be empty.
	Name string
	// Endpoint overrides the AWS endpoint, for example with an emulator.
	Endpoint string
	// Options holds the URL's query parameters other than "endpoint".
	Options map[string]string
}

// Parse parses scheme://REGION/NAME?endpoint=URL. It rejects credentials and any other query
// parameter not listed in options. Errors never include the URL, which may contain a secret.
func Parse(scheme, raw string, options ...string) (Address, error) {
	u, err := url.Parse(raw)
	if err != nil || u.Scheme != scheme {
		return Address{}, fmt.Errorf("URL must have the form %s://REGION/NAME", scheme)
	}
	if u.User != nil {
		return Address{}, errors.New("URL must not contain credentials, which other local users " +
			"could read; use AWS environment variables, a profile or a role")
	}

	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return Address{}, errors.New("URL has a malformed query string")
	}

	a := Address{Region: u.Host, Name: strings.Trim(u.Path, "/"), Options: map[string]string{}}
	for name, values := range query {
		switch {
		case len(values) == 1 && name == "endpoint":
			a.Endpoint = values[0]
		case len(values) == 1 && slices.Contains(options, name):
			a.Options[name] = values[0]
		default:
			allowed := strings.Join(append([]string{"endpoint"}, options...), ", ")
			return Address{}, fmt.Errorf("URL has an unknown or repeated parameter; allowed: %s", allowed)
		}
	}
	return a, nil
}
