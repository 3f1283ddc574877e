package payments_test

import (
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments"
)

func TestNew_ReportsAllErrors(t *testing.T) {
	t.Parallel()
	_, err := payments.New(
		payments.Deps{},
		payments.Config{PSPWindow: time.Hour, PSPWindowMargin: time.Hour, Workers: -1, InboxRetention: time.Hour,
			ResponseTTL: time.Second, AlertAfter: -1},
	)
	if err == nil {
		t.Fatal("got no error")
	}

	for _, want := range []string{"Deps.DB", "Deps.Queue", "Deps.PSP", "PSPWindow", "Workers",
		"InboxRetention", "ResponseTTL", "AlertAfter"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
}

func TestConfig_ZeroValueIsValid(t *testing.T) {
	t.Parallel()
	if err := (payments.Config{}).Validate(); err != nil {
		t.Error(err)
	}
}

func TestConfig_RejectsUnsafeValues(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]payments.Config{
		"processor key expires during a request":    {PSPWindow: time.Hour + 6*time.Second},
		"negative deadline":                         {Deadline: -time.Second},
		"negative margin":                           {Margin: -time.Second},
		"the response expires before its own lease": {ResponseTTL: 5 * time.Second},
		"negative rate":                             {ResolveRate: -1},
	} {
		if err := c.Validate(); err == nil {
			t.Errorf("%s: got no error", name)
		}
	}
	if err := (payments.Config{PSPWindow: time.Hour + 6*time.Second + 1}).Validate(); err != nil {
		t.Errorf("just wide enough: got %v", err)
	}
}
