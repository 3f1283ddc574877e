package app_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/retrytype"
)

// addressProvider is a push provider that sends to device addresses and records them.
type addressProvider struct {
	mu  sync.Mutex
	got []string // sorted, because devices are served in any order
}

func (p *addressProvider) Send(_ context.Context, n push.Notification) (push.Receipt, error) {
	if n.To == "dead" {
		return push.Receipt{}, retrytype.Reject(retrytype.CodePermanent, "410", push.ErrGone)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.got = append(p.got, n.To)
	slices.Sort(p.got)
	return push.Receipt{MessageID: "m-" + n.To, Replaces: n.ReplaceID}, nil
}

func onDevices(t *testing.T) (*world, *addressProvider) {
	t.Helper()
	provider := &addressProvider{}
	return newWorld(t, func(w *world) {
		w.deps.Push = nil
		w.deps.PushChannels = map[string]notify.Channel{"fcm": {Provider: provider}}
	}), provider
}

// address calls a device's address endpoint as u1.
func (w *world) address(method, device, body string) response {
	w.t.Helper()
	r := httptest.NewRequest(method, "/devices/"+device+"/address", strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer t-u1")
	recorder := httptest.NewRecorder()
	w.system.Handler().ServeHTTP(recorder, r)
	return read(w.t, recorder.Result())
}

func TestAddress_EachDeviceIsNotifiedOnce(t *testing.T) {
	t.Parallel()
	w, provider := onDevices(t)
	for device, address := range map[string]string{"D1": "a1", "D2": "a2", "D3": "dead"} {
		want(t, w.address("PUT", device, `{"provider":"fcm","address":"`+address+`"}`), http.StatusNoContent, "")
	}

	want(t, w.address("PUT", "D2", `{"provider":"fcm","address":"a2-new"}`), http.StatusNoContent, "")
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	w.notify(0)
	if want := []string{"a1", "a2-new"}; !slices.Equal(provider.got, want) {
		t.Errorf("got %v, want %v", provider.got, want)
	}

	got := hopsOf(t, w, keyK1)["push provider"]
	if want := (httpapi.HopMessage{Device: "D1", Provider: "fcm", State: notify.Sent, MessageID: "m-a1", Replaces: refOf("u1", keyK1)}); got.State != "SENT" ||
		len(got.Messages) != 3 || got.Messages[2].State != notify.Rejected ||
		got.Messages[0] != want {
		t.Errorf("got %+v, want %+v first", got, want)
	}

	hops := w.send(request{method: http.MethodGet, path: "/payments/" + string(idOf("u1", keyK1)) + "/hops", token: "t-m1"})
	if hops.status != http.StatusOK || strings.Contains(hops.body, `"device"`) || strings.Contains(hops.body, keyK1) {
		t.Errorf("the merchant got %d %s, want the hops without the buyer's devices and key", hops.status, hops.body)
	}

	want(t, w.address("DELETE", "D1", ""), http.StatusNoContent, "")
	want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusCreated, "")
	w.deliver()
	if want := []string{"a1", "a2-new", "a2-new"}; !slices.Equal(provider.got, want) {
		t.Errorf("after signing out on D1: got %v, want %v", provider.got, want)
	}
}

func TestAddress_RejectsInvalidInput(t *testing.T) {
	t.Parallel()
	w, _ := onDevices(t)
	for _, body := range []string{"", "[]", `{"provider":"fcm"}`, `{"provider":"telex","address":"a"}`, `{"provider":"fcm","address":"a"} x`} {
		want(t, w.address("PUT", "D1", body), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	want(t, w.address("PUT", "a,b", `{"provider":"fcm","address":"a"}`), http.StatusBadRequest, retrytype.CodeInvalid)
	want(t, newWorld(t).address("PUT", "D1", `{"provider":"fcm","address":"a"}`), http.StatusNotFound,
		retrytype.CodeNotFound)
}

func TestNotification_SkippedAfterFullRefund(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if err := w.phones.AddFault(pushemulator.Fault{Kind: pushemulator.FaultReject}); err != nil {
		t.Fatal(err)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver() // the first try fails
	want(t, w.refundAll(), http.StatusCreated, "")
	w.deliver()
	w.clock.Advance(10 * time.Second)
	_, _ = w.system.NotifyOnce(t.Context())
	shown := w.phones.Screen("u1")
	if len(shown) != 1 || shown[0].Title != "Refund sent" {
		t.Errorf("got %+v, want the refund only", shown)
	}
	if got := hopsOf(t, w, keyK1)["push provider"].State; got != "REJECTED" {
		t.Errorf("got %s, want REJECTED", got)
	}
}
