package awsurl_test

import (
	"reflect"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/awsurl"
)

func TestParse_ValidURLs(t *testing.T) {
	t.Parallel()
	for raw, want := range map[string]awsurl.Address{
		"sqs://eu-central-1/events.fifo": {Region: "eu-central-1", Name: "events.fifo"},
		"sqs:///events":                  {Name: "events"},
		"sqs://eu-central-1":             {Region: "eu-central-1"},

		"sqs://r/q?endpoint=http%3A%2F%2F127.0.0.1%3A1&wait=2": {Region: "r", Name: "q", Endpoint: "http://127.0.0.1:1", Options: map[string]string{"wait": "2"}},
	} {
		if want.Options == nil {
			want.Options = map[string]string{}
		}
		if got, err := awsurl.Parse("sqs", raw, "wait"); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v and error %v, want %+v", raw, got, err, want)
		}
	}
}

func FuzzParse_ErrorOmitsURL(f *testing.F) {
	for _, raw := range []string{"sqs://key:secretword@r/q", "nats://secretword", "sqs://r/q?secretword=1", "sqs://r/q?endpoint=secretword&endpoint=2", "sqs://r/%secretword", "sqs://r/q?a=%secretword"} {
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw string) {
		if a, err := awsurl.Parse("sqs", raw); err != nil && strings.Contains(err.Error(), "secretword") {
			t.Errorf("error leaks the URL: %v", err)
		} else if err == nil && a.Options == nil {
			t.Error("got no options, want a map")
		}
	})
}
