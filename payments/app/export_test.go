package app

import "context"

// ReconcileOnce reconciles the next day that is due with the processor, and returns 1 if there was one.
func (a *App) ReconcileOnce(ctx context.Context) (int, error) { return a.runTasks(ctx, "reconcile") }

// PruneOnce deletes one batch of expired rows from each table.
func (a *App) PruneOnce(ctx context.Context) (int, error) { return a.runTasks(ctx, "prune") }

// WebhooksOnce sends one batch of due merchant webhooks, and returns how many it attempted.
func (a *App) WebhooksOnce(ctx context.Context) (int, error) {
	return a.runTasks(ctx, "recover:webhooks")
}
