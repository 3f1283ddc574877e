//go:build integration

package browser

import (
	"context"
	"sync"
	"testing"

	permissions "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/serviceworker"
	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof/patterns/push/pushtest"
)

// call returns an action that runs a DevTools protocol command.
func call[P, R any](command cdp.Command[P, R], params P) action {
	return chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, command, params)
		return err
	})
}

// pushes stands in for the push service that headless Chromium lacks. The returned function
// delivers a Web Push payload to the service worker and waits until the displayed
// notifications match want, a comma-separated list of "tag body".
func (p *tab) pushes(origin string) func(message, want string) {
	p.t.Helper()
	var mu sync.Mutex
	var worker serviceworker.RegistrationID
	err := chromedp.Listen(p.ctx, func(event any) {
		if e, ok := event.(*serviceworker.EventWorkerRegistrationUpdated); ok {
			mu.Lock()
			defer mu.Unlock()
			for _, r := range e.Registrations {
				if r.ScopeURL == origin+"/" {
					worker = r.RegistrationID
				}
			}
		}
	})
	if err != nil {
		p.t.Fatal(err)
	}

	p.do(call(permissions.SetPermission,
		permissions.SetPermissionParams{Permission: &permissions.PermissionDescriptor{Name: "notifications"}, Setting: permissions.PermissionSettingGranted, Origin: origin}),
		call(serviceworker.Enable, cdp.Empty{}))
	await(p.ctx, p.t, "the page's worker", func() bool { mu.Lock(); defer mu.Unlock(); return worker != "" })
	if _, err := evaluate[bool](p, `navigator.serviceWorker.ready.then(() => true)`); err != nil {
		p.t.Fatal(err)
	}
	// A service worker that is shutting down drops messages, so redeliver periodically.
	return func(message, want string) {
		p.t.Helper()
		polls := 0
		await(p.ctx, p.t, want, func() bool {
			if polls++; polls%100 == 1 {
				p.do(call(serviceworker.DeliverPushMessage,
					serviceworker.DeliverPushMessageParams{Origin: origin, RegistrationID: worker, Data: message}))
			}
			got, err := evaluate[string](p,
				`navigator.serviceWorker.ready.then((r) => r.getNotifications()).then((all) => all.map((n) => n.tag + ' ' + n.body).sort().join())`)
			return err == nil && got == want
		})
	}
}

func TestWebPush_DuplicateReplacesOriginal(t *testing.T) {
	t.Parallel()
	public, private := pushtest.VAPIDKeys(t)
	s := startServerWith(t, []string{"VAPID_PUBLIC_KEY=" + public, "VAPID_PRIVATE_KEY=" + private, "VAPID_CONTACT=" + pushtest.Contact}, "--push", "emulator,webpush")
	p := openTab(t, s.URL)
	deliver := p.pushes(s.URL)
	p.await(`!document.getElementById('notify').hidden`)

	loseThenTapAgain(p)
	deliver(`{"title":"Payment received","body":"30.00 USD for order 42","tag":"pay_7"}`, "pay_7 30.00 USD for order 42")
	deliver(`{"title":"Payment received","body":"30.00 USD for order 42, again","tag":"pay_7"}`,
		"pay_7 30.00 USD for order 42, again")
	deliver(`{"title":"Refund sent","body":"30.00 USD for order 42","tag":"ref_7"}`,
		"pay_7 30.00 USD for order 42, again,ref_7 30.00 USD for order 42")
	p.await(`document.getElementById('notify-status').textContent.includes('Refund sent')`)
	p.screenshot("notification")
}
