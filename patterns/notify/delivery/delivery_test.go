package delivery_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/notify/delivery"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var (
	start   = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	errGone = retrytype.Reject(retrytype.CodePermanent, "unregistered", push.ErrGone)
	errBusy = retrytype.Reject(retrytype.CodeRateLimited, "slow down", nil)
	errLost = &retrytype.Error{Outcome: retrytype.Unknown, Message: "no response"}
	note    = push.Notification{ID: "pay_7:SUCCEEDED", To: "u1", ReplaceID: "pay_7", Title: "Paid"}
)

// provider records every accepted message, including those for which it returns errLost.
type provider struct {
	errs map[string]error
	got  []string
	// findErr is returned by Find.
	findErr error
	before  func()
	// silent selects the addresses for which Send times out.
	silent func(address string) bool
}

func (p *provider) Send(_ context.Context, n push.Notification) (push.Receipt, error) {
	if p.before != nil {
		p.before()
	}
	if p.silent != nil && p.silent(n.To) {
		return push.Receipt{}, errLost
	}
	err := p.errs[n.To]
	if retrytype.OutcomeOf(err) != retrytype.NotDone {
		p.got = append(p.got, n.To)
	}
	return push.Receipt{MessageID: "m-" + n.To, Replaces: n.ReplaceID}, err
}

func (p *provider) Find(_ context.Context, id string) (push.Receipt, bool, error) {
	return push.Receipt{MessageID: "found"}, len(p.got) > 0 && id == note.ID, p.findErr
}

type fixture struct {
	*delivery.Sender
	provider *provider
	clock    *clocktest.Clock
	seen     []delivery.Send
}

// newFixture registers devices for u1 with the addresses t1, t2 and so on.
func newFixture(t *testing.T, policy delivery.Policy, phones int) *fixture {
	t.Helper()
	b := &fixture{provider: &provider{errs: map[string]error{}}, clock: clocktest.New(start)}
	var err error
	b.Sender, err = delivery.New(delivery.Config{
		DB:       memory.New(),
		Clock:    b.clock,
		Observe:  func(s delivery.Send) { b.seen = append(b.seen, s) },
		Channels: map[string]delivery.Channel{"fcm": {Provider: b.provider, Policy: policy}},
	})
	if err != nil {
		t.Fatal(err)
	}

	for i := range phones {
		b.register(t, "u1", fmt.Sprintf("d%d", i+1), fmt.Sprintf("t%d", i+1))
	}
	return b
}

func (b *fixture) register(t *testing.T, recipient, device, address string) {
	t.Helper()
	if err := b.Register(t.Context(), delivery.Device{Recipient: recipient, ID: device, Provider: "fcm", Address: address}); err != nil {
		t.Fatal(err)
	}
}

// send calls Send and checks its outcome and all messages accepted so far.
func (b *fixture) send(t *testing.T, want retrytype.Outcome, got ...string) retrytype.Code {
	t.Helper()
	err := b.Send(t.Context(), note)
	if retrytype.OutcomeOf(err) != want {
		t.Errorf("got %v, want %v", err, want)
	}
	if !slices.Equal(b.provider.got, got) {
		t.Errorf("the provider got %v, want %v", b.provider.got, got)
	}
	return retrytype.CodeOf(err)
}

func TestSend_RetriesOnlyFailedDevices(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 3)
	b.provider.errs["t2"] = errBusy
	for range 3 {
		b.send(t, retrytype.NotDone, "t1", "t3")
	}

	delete(b.provider.errs, "t2")
	b.send(t, retrytype.Done, "t1", "t3", "t2")
	b.send(t, retrytype.Done, "t1", "t3", "t2")
	sends, err := b.Sends(t.Context(), note.ID)
	if err != nil || len(sends) != 3 || sends[1].MessageID != "m-t2" ||
		sends[1].Replaces != "pay_7" || sends[1].Provider != "fcm" || sends[1].State != delivery.Sent {
		t.Errorf("got %+v, %v, want a receipt for each device", sends, err)
	}
}

func TestSend_SlowDevicesDoNotStarveOthers(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 12)
	b.provider.silent = func(address string) bool {
		silent := address < "t2" // t1, t10, t11 and t12 exhaust one attempt's timeout
		if silent {
			b.clock.Advance(time.Second)
		}
		return silent
	}

	for range 12 {
		b.clock.Advance(3 * time.Second)
		_ = b.Send(t.Context(), note)
	}

	if slices.Sort(b.provider.got); !slices.Equal(b.provider.got, []string{"t2", "t3", "t4", "t5", "t6", "t7", "t8", "t9"}) {
		t.Errorf("got %v, want each of the others once", b.provider.got)
	}
}

func TestSend_RemovesInvalidAddress(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 2)
	b.provider.errs["t1"] = errGone
	b.send(t, retrytype.Done, "t2")
	delete(b.provider.errs, "t1")
	next := note
	next.ID = "pay_8:SUCCEEDED"
	if err := b.Send(t.Context(), next); err != nil || !slices.Equal(b.provider.got, []string{"t2", "t2"}) {
		t.Errorf("got %v, %v, want the other phone only", b.provider.got, err)
	}
}

func TestSend_KeepsConcurrentlyRegisteredAddress(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 1)
	b.provider.errs["t1"] = errGone
	b.provider.before = func() { // during the send to the old address
		b.provider.before = nil
		b.register(t, "u1", "d1", "new")
	}
	b.send(t, retrytype.NotDone)
	b.send(t, retrytype.Done, "new")
}

func TestRegister_TransfersAddressToNewRecipient(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 1)
	b.register(t, "u2", "d1", "t1")
	if code := b.send(t, retrytype.NotDone); code != retrytype.CodePermanent {
		t.Errorf("got %s, want CodePermanent", code)
	}
	if err := b.Unregister(t.Context(), "u2", "d1"); err != nil {
		t.Error(err)
	}
	if err := b.Send(t.Context(), push.Notification{ID: "x", To: "u2"}); retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Errorf("after Unregister: got %v, want CodePermanent", err)
	}
}

func TestRegister_EvictsOldestDevice(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 0)
	for i := range 23 {
		b.clock.Advance(time.Second)
		b.register(t, "u1", fmt.Sprintf("d%d", i), fmt.Sprintf("t%d", i))
	}
	if err := b.Send(t.Context(), note); err != nil || len(b.provider.got) != 20 ||
		slices.Contains(b.provider.got, "t2") || !slices.Contains(b.provider.got, "t3") {
		t.Errorf("got %v, %v, want the newest 20", b.provider.got, err)
	}
}

func TestSend_UnknownOutcomeFollowsPolicy(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		policy delivery.Policy
		first  retrytype.Outcome
		got    []string
	}{
		{"at least once", delivery.AtLeastOnce, retrytype.Unknown, []string{"t1", "t1"}},
		{"at most once", delivery.AtMostOnce, retrytype.Unknown, []string{"t1"}},
		{"look up", delivery.Lookup, retrytype.Unknown, []string{"t1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			b := newFixture(t, c.policy, 1)
			b.provider.errs["t1"] = errLost
			b.send(t, c.first, "t1")
			delete(b.provider.errs, "t1")
			_ = b.Send(t.Context(), note)
			if !slices.Equal(b.provider.got, c.got) {
				t.Errorf("got %v, want %v", b.provider.got, c.got)
			}
		})
	}
}

func TestSend_RetriesTransientRejection(t *testing.T) {
	t.Parallel()
	for _, policy := range []delivery.Policy{delivery.AtLeastOnce, delivery.AtMostOnce, delivery.Lookup} {
		b := newFixture(t, policy, 1)
		b.provider.errs["t1"] = errBusy
		b.send(t, retrytype.NotDone)
		delete(b.provider.errs, "t1")
		b.send(t, retrytype.Done, "t1")
	}
}

// The process crashes after sending but before recording the outcome.
func TestSend_CrashFollowsPolicy(t *testing.T) {
	t.Parallel()
	for policy, want := range map[delivery.Policy]int{
		delivery.AtLeastOnce: 2,
		delivery.AtMostOnce:  1,
		delivery.Lookup:      1,
	} {
		b := newFixture(t, policy, 1)
		b.provider.before = func() {
			b.provider.before = nil
			b.provider.got = append(b.provider.got, "t1")
			panic("dies")
		}

		func() {
			defer func() { _ = recover() }()
			_ = b.Send(t.Context(), note)
		}()

		if err := b.Send(t.Context(), note); policy != delivery.AtLeastOnce &&
			retrytype.CodeOf(err) != retrytype.CodeInProgress {
			t.Errorf("policy %v: got %v, want CodeInProgress", policy, err)
		}

		b.clock.Advance(time.Minute + time.Second)
		_ = b.Send(t.Context(), note)
		_ = b.Send(t.Context(), note)
		if len(b.provider.got) != want {
			t.Errorf("policy %v: got %d messages, want %d", policy, len(b.provider.got), want)
		}
	}
}

func TestSend_FailedLookupStaysUnknown(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.Lookup, 1)
	b.provider.errs["t1"], b.provider.findErr = errLost, errors.New("the search lags")
	b.send(t, retrytype.Unknown, "t1")
	b.send(t, retrytype.Unknown, "t1")
	b.provider.findErr = errBusy // NotDone describes the lookup, not the message
	b.send(t, retrytype.Unknown, "t1")
	b.provider.findErr = nil
	b.send(t, retrytype.Done, "t1")
}

// failingRecord is a database that cannot store the outcome of a send.
type failingRecord struct{ store.DB }

func (db failingRecord) Update(ctx context.Context, op store.Op) error {
	if op.Name == "delivery.record" {
		return store.Unavailable(nil)
	}
	return db.DB.Update(ctx, op)
}

func TestSend_StoreErrorAfterSendIsUnknown(t *testing.T) {
	t.Parallel()
	for _, policy := range []delivery.Policy{delivery.AtLeastOnce, delivery.AtMostOnce, delivery.Lookup} {
		for _, providerErr := range []error{nil, errLost} {
			b := newFixture(t, policy, 1)
			b.DB = failingRecord{b.DB}
			b.provider.errs["t1"] = providerErr
			b.send(t, retrytype.Unknown, "t1")
		}
	}
}

func TestSend_AtMostOnceStaysUnknownAndStopsRetries(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtMostOnce, 1)
	b.provider.errs["t1"] = errLost

	for range 2 {
		err := b.Send(t.Context(), note)
		if retrytype.OutcomeOf(err) != retrytype.Unknown || !errors.Is(err, notify.ErrNoRetry) {
			t.Errorf("got %v, want Unknown wrapping ErrNoRetry", err)
		}
	}
}

func TestSender_RejectsInvalidDevicesAndConfig(t *testing.T) {
	t.Parallel()
	b := newFixture(t, delivery.AtLeastOnce, 0)
	for _, d := range []delivery.Device{
		{},
		{Recipient: "u1", ID: "d1", Provider: "telex", Address: "x"},
		{Recipient: "u1", ID: "d1", Provider: "fcm"},
		{Recipient: "u1", ID: "d1", Provider: "fcm", Address: "\x00"},
		{Recipient: "u1", ID: "d1", Provider: "fcm", Address: strings.Repeat("x", 5000)},
	} {
		if err := b.Register(t.Context(), d); retrytype.CodeOf(err) != retrytype.CodeInvalid ||
			retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("%.80v: got %v, want CodeInvalid", d, err)
		}
	}

	if _, err := delivery.New(delivery.Config{DB: memory.New(), Channels: map[string]delivery.Channel{"x": {Policy: delivery.Lookup}}}); err == nil {
		t.Error("Lookup policy without a Finder: got no error")
	}
}

func TestSend_PolicyByType(t *testing.T) {
	t.Parallel()
	for kind, want := range map[string]int{"receipt": 2, "login-code": 1} {
		b := newFixture(t, delivery.AtLeastOnce, 1)
		b.Channels["fcm"] = delivery.Channel{
			Provider:     b.provider,
			PolicyByType: map[string]delivery.Policy{"login-code": delivery.AtMostOnce},
		}
		b.provider.errs["t1"] = errLost

		for range 2 {
			_ = b.Send(t.Context(), push.Notification{ID: "n1", Type: kind, To: "u1"})
		}
		if got := len(b.provider.got); got != want {
			t.Errorf("%s: got %d sends, want %d", kind, got, want)
		}
	}
}

// countingProvider counts calls and optionally never responds.
type countingProvider struct {
	calls atomic.Int64
	hangs bool
}

func (p *countingProvider) Send(ctx context.Context, _ push.Notification) (push.Receipt, error) {
	p.calls.Add(1)
	if p.hangs {
		<-ctx.Done()
	}
	return push.Receipt{}, ctx.Err()
}

func TestSend_StalledProviderDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		stalled, mail := &countingProvider{hangs: true}, &countingProvider{}
		sender, err := delivery.New(delivery.Config{DB: memory.New(), Channels: map[string]delivery.Channel{
			"gateway": {Provider: stalled, Direct: true},
			"mail":    {Provider: mail, Direct: true},
		}})
		if err != nil {
			t.Fatal(err)
		}
		_ = sender.Send(t.Context(), note) // the first timeout

		for i := range 200 {
			go func() { _ = sender.Send(t.Context(), push.Notification{ID: fmt.Sprint("n", i), To: "u1"}) }()
		}
		synctest.Wait()
		if hung, sent := stalled.calls.Load()-1, mail.calls.Load()-1; hung != 48 || sent != 152 {
			t.Errorf("got %d hanging calls and %d immediate emails, want 48 and 152", hung, sent)
		}
	})
}
