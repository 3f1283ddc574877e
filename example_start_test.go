package retryproof_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

// An email is stored with its order, and sent after the commit.
func Example_callLater() {
	ctx, client := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}

	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call:      sendEmail,
		Repeat:    retryproof.UpTo(2), // a rare copy is better than a lost email
		SendsOnce: true,               // sendEmail has no retry loop
	})
	check(err)

	err = client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		if err := insertOrder(ctx, tx, order); err != nil {
			return err
		}
		scope := retrytype.Scope{Caller: "ann", Key: retrytype.Key(order.ID)}
		return email.Start(ctx, tx, scope, Email{To: "ann@example.com", Text: "Thank you"})
	})
	check(err)
	fmt.Println("committed")

	runFor(client, time.Minute) // a service calls client.Run instead
	// Output:
	// inserting order-17
	// committed
	// to ann@example.com: Thank you
}

// Every call times out. After the second, the email waits for an operator.
func ExampleUpTo() {
	ctx, client := context.Background(), newShop()
	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call: func(context.Context, string, Email) (struct{}, error) {
			fmt.Println("sending")
			return struct{}{}, errors.New("timeout")
		},
		Repeat: retryproof.UpTo(2),
	})
	check(err)

	startWelcome(client, email)
	runFor(client, 10*time.Minute)

	status, err := admin.New(client).Status(ctx)
	check(err)
	fmt.Println("unknown outcomes:", status.Unknown)
	// Output:
	// sending
	// sending
	// unknown outcomes: 1
}

func ExampleAt() {
	ctx, client := context.Background(), newShop()
	email := defineEmail(client)
	tomorrow := client.Config().Clock.Now().Add(24 * time.Hour)
	scope := retrytype.Scope{Caller: "ann", Key: "cart-17"}

	check(client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		reminder := Email{To: "ann@example.com", Text: "Your cart is waiting"}
		return email.Start(ctx, tx, scope, reminder, retryproof.At(tomorrow))
	}))

	runFor(client, 23*time.Hour)
	fmt.Println("23 hours have passed")
	runFor(client, 2*time.Hour)
	// Output:
	// 23 hours have passed
	// to ann@example.com: Your cart is waiting
}

// The mail server stays down until the email is no longer worth sending.
func ExampleGiveUpAt() {
	ctx, client := context.Background(), newShop()
	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call: func(context.Context, string, Email) (struct{}, error) {
			return struct{}{}, retryproof.NoEffect(errors.New("421 try again later"))
		},
		Repeat: retryproof.UpTo(2),
		Abort: func(_ context.Context, _ Tx, _ Email, failure *retryproof.Failure) error {
			if failure != nil {
				fmt.Println(failure.Code)
			}
			return nil
		},
	})
	check(err)

	now := client.Config().Clock.Now()
	scope := retrytype.Scope{Caller: "ann", Key: "sign-in-5"}
	check(client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		code := Email{To: "ann@example.com", Text: "Your code is 4711"}
		return email.Start(ctx, tx, scope, code, retryproof.GiveUpAt(now.Add(10*time.Minute)))
	}))

	runFor(client, time.Hour)
	// Output: expired
}

func ExampleRunner_Cancel() {
	ctx, client := context.Background(), newShop()
	email := defineEmail(client)
	scope := startWelcome(client, email)

	err := client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		return email.Cancel(ctx, tx, scope)
	})
	fmt.Println("canceled:", err == nil)

	runFor(client, time.Hour) // sends nothing
	// Output: canceled: true
}

func ExampleRunner_Reschedule() {
	ctx, client := context.Background(), newShop()
	email := defineEmail(client)
	now := client.Config().Clock.Now()
	scope := startWelcome(client, email, retryproof.At(now.Add(24*time.Hour)))

	check(client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		return email.Reschedule(ctx, tx, scope, retryproof.At(now.Add(time.Hour)))
	}))

	runFor(client, 2*time.Hour)
	// Output: to ann@example.com: Welcome
}

// A throttled call had no effect, so it is made again even with Never.
func ExampleThrottled() {
	client := newShop()
	status := http.StatusTooManyRequests

	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call: func(ctx context.Context, key string, email Email) (struct{}, error) {
			if status == http.StatusTooManyRequests {
				return struct{}{}, retryproof.Throttled(30 * time.Second) // from Retry-After
			}
			return sendEmail(ctx, key, email)
		},
		Repeat: retryproof.Never(),
	})
	check(err)

	startWelcome(client, email)
	runFor(client, 10*time.Second)

	fmt.Println("the limit is lifted")
	status = http.StatusOK
	runFor(client, 5*time.Minute)
	// Output:
	// the limit is lifted
	// to ann@example.com: Welcome
}

// Each recipient's domain gets its own workers, so one that is down delays no other.
func ExampleRecoveryConfig() {
	client := newShop()
	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call:   sendEmail,
		Repeat: retryproof.UpTo(2),
		Recovery: retryproof.RecoveryConfig{
			Concurrency: 4,  // calls in progress, in each process
			Rate:        50, // attempts per second, in all replicas together
		},
		Destination: func(email Email) string {
			_, domain, _ := strings.Cut(email.To, "@")
			return domain
		},
	})
	check(err)

	startWelcome(client, email)
	runFor(client, time.Minute)
	// Output: to ann@example.com: Welcome
}

// The text of an email is stored only until it has been sent.
func ExampleOperation_redact() {
	ctx, client := context.Background(), newShop()
	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call:   sendEmail,
		Repeat: retryproof.UpTo(2),
		Redact: func(email Email) Email {
			email.Text = "" // may contain a token
			return email
		},
	})
	check(err)

	var info retryproof.Info
	scope := retrytype.Scope{Caller: "ann", Key: "sign-in-5"}
	_, err = email.Do(ctx, scope, Email{To: "ann@example.com", Text: "4711"}, retryproof.WithInfo(&info))
	check(err)

	record, err := email.Get(ctx, info.ID)
	check(err)
	fmt.Printf("stored: %+v\n", record.Input)
	// Output:
	// to ann@example.com: 4711
	// stored: {To:ann@example.com Text:}
}
