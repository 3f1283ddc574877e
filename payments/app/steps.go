package app

import (
	"context"
	"errors"
	"strings"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
)

// RelayOnce sends one batch of outbox events to the queue and returns how many it sent or
// dead-lettered. relay selects one of the Config.Relays relays, numbered from 0. Like the other
// Once methods, it is a single step of [App.Run] for callers that do their own scheduling.
func (a *App) RelayOnce(ctx context.Context, relay int) (int, error) {
	for _, task := range a.tasks {
		if task.Name != "relay" {
			continue
		}
		if relay == 0 {
			return task.RunOnce(ctx)
		}
		relay--
	}
	return 0, errs.Invalid("payments: the outbox relay index must be from 0 to Config.Relays-1")
}

// WorkOnce receives one batch of events, such as successful payments or refunds, from the queue and
// credits or debits the merchants accordingly.
func (a *App) WorkOnce(ctx context.Context) (int, error) { return a.runTasks(ctx, "consume:") }

// ResolveOnce tries to finish one batch each of the payments and refunds that were
// interrupted or have an unknown outcome. It returns how many it attempted.
func (a *App) ResolveOnce(ctx context.Context) (int, error) {
	charges, chargesErr := a.runTasks(ctx, "recover:"+payments.OperationCharge)
	refunds, refundsErr := a.runTasks(ctx, "recover:"+payments.OperationRefund)
	return charges + refunds, errors.Join(chargesErr, refundsErr)
}

// StoreResultsOnce stores one batch of the processor's replies that this process has kept because
// the database did not take them. Every process that serves requests or resolves must call it.
func (a *App) StoreResultsOnce(ctx context.Context) (int, error) { return a.runTasks(ctx, "results:") }

// runTasks runs one step of each background task whose name starts with prefix, and returns the
// total number of items that they processed.
func (a *App) runTasks(ctx context.Context, prefix string) (total int, err error) {
	for _, task := range a.tasks {
		if strings.HasPrefix(task.Name, prefix) {
			n, taskErr := task.RunOnce(ctx)
			total, err = total+n, errors.Join(err, taskErr)
		}
	}
	return total, err
}

// NotifyOnce sends one batch of due notifications, and returns how many attempts it made.
func (a *App) NotifyOnce(ctx context.Context) (int, error) {
	return a.runTasks(ctx, "recover:"+payments.ChannelPush)
}
