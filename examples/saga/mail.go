package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/wneessen/go-mail"

	"github.com/retryproof/retryproof"
)

// mailer sends through the SMTP relay on a port of this machine.
type mailer struct{ port int }

func (m mailer) sendReceipt(ctx context.Context, order Order) error {
	message := mail.NewMsg()
	if err := errors.Join(message.From("shop@example.com"), message.To(order.Email)); err != nil {
		return &retryproof.Failure{Code: "invalid_address"}
	}
	job, _ := retryproof.AttemptFromContext(ctx)
	message.SetMessageIDWithValue(string(job.ID) + "@example.com") // some mailboxes drop a copy with the same ID
	message.Subject("Your receipt")
	message.SetBodyString(mail.TypeTextPlain, fmt.Sprintf("You paid $%d.%02d for %s. Your parcel is %s.",
		order.Cents/100, order.Cents%100, order.Item, order.Tracking))

	client, err := mail.NewClient("127.0.0.1", mail.WithPort(m.port), mail.WithTLSPolicy(mail.NoTLS))
	if err != nil {
		return err
	}
	if err := client.DialWithContext(ctx); err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	err = client.Send(message)
	if message.IsDelivered() {
		return nil
	}

	if rejection, ok := errors.AsType[*mail.SendError](err); ok && rejection.ErrorCode() >= 500 {
		return &retryproof.Failure{Code: "mail_rejected"} // a retry would not help
	}
	return err
}
