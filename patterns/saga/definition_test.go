package saga_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/patterns/saga"
)

func TestDefinition_ReportsAllErrors(t *testing.T) {
	t.Parallel()
	d := saga.Definition{Name: "two words", Steps: []saga.Step{
		{Name: "seat", Action: done, Cancel: done},
		{Name: "seat", Action: done, Cancel: done, CancelName: "release"},
		{Name: "", Action: done},
		{Name: "a:b", Action: done},
		{Name: "cancel", Action: done},
		{Name: "charge", Cancel: done, CancelName: "seat"},
		{Name: "mail", Action: done, MaxAttempts: 3},
		{Name: "wait", Action: done, Cancel: done, MaxAttempts: -1},
		{Name: strings.Repeat("x", 65), Action: done},
	}}

	err := d.Validate()
	if err == nil {
		t.Fatal("got no error, want one")
	}

	for _, want := range []string{
		"ASCII",
		`step 2 "seat"`,
		`step 3 ""`,
		`step 4 "a:b"`,
		`step 5 "cancel"`,
		`step 6 "charge" has no Action function`,
		"id:cancel:seat",
		`step 7 "mail"`,
		"MaxAttempts -1",
		"64 bytes",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to contain %q", err, want)
		}
	}
}

func TestNew_ReportsAllErrors(t *testing.T) {
	t.Parallel()
	d := saga.Definition{Name: "order", Steps: []saga.Step{{Name: "seat", Action: done}}}
	_, err := saga.New(newFixture(t).client(), saga.Config{
		CallTimeout: -1,
		MaxBackoff:  1,
		AlertAfter:  -1,
	}, d, d, saga.Definition{})
	if err == nil {
		t.Fatal("got no error, want one")
	}

	for _, want := range []string{"CallTimeout", "MinBackoff", "AlertAfter", `"order"`, "Steps"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to contain %q", err, want)
		}
	}

	if _, err := saga.New(newFixture(t).client(), saga.Config{}); err == nil {
		t.Error("no definition: got no error, want one")
	}
	if _, err := saga.New(newFixture(t).client(), saga.Config{}, d); err != nil {
		t.Errorf("got %v, want the zero value to work", err)
	}
}

func TestStep_KeysAreDeterministic(t *testing.T) {
	t.Parallel()
	s := saga.Step{Name: "charge", CancelName: "refund"}
	check(t, "the action's key", s.ActionKey("pay_7"), "pay_7:charge")
	check(t, "the compensation's key", s.CancelKey("pay_7"), "pay_7:cancel:refund")
	check(t, "the default", saga.Step{Name: "seat"}.CancelKey("pay_7"), "pay_7:cancel:seat")
}
