package app_test

import (
	"context"
	"fmt"
	"net/http/httptest"

	"github.com/retryproof/retryproof/clock"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/httpapi"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store/memory"
)

func Example() {
	ctx := context.Background()
	core, _ := pspemulator.New(ctx, pspemulator.Config{})
	phones, _ := pushemulator.New(ctx, pushemulator.Config{})
	queue, _ := queuememory.New(clock.System(), queuememory.Config{})
	system, err := app.New(payments.Deps{
		DB: memory.New(), Queue: queue, PSP: core.Client(), Push: phones,
	}, app.Config{API: httpapi.Config{
		Authenticate: func(token string) (string, bool) { return "u1", token == "secret" },
	}})
	if err != nil {
		fmt.Println(err)
		return
	}

	pay := request{key: "one-key-per-tap", token: "secret"} // POST /payments, 30.00 USD for m1
	for range 2 {
		response := httptest.NewRecorder()
		system.Handler().ServeHTTP(response, pay.request())
		fmt.Println(response.Code, "replayed:", response.Header().Get("Idempotency-Replayed") == "true")
	}

	_, _ = system.RelayOnce(ctx, 0) // system.Run calls these steps in a loop
	_, _ = system.WorkOnce(ctx)
	_, _ = system.NotifyOnce(ctx)
	fmt.Println(len(core.Charges()), "charge,", phones.Totals().Shown, "notification")
	// Output:
	// 201 replayed: false
	// 201 replayed: true
	// 1 charge, 1 notification
}
