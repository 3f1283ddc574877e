package random

// This file decides when the key store may replay an outcome that the database has lost.

import (
	"context"
	"log/slog"
)

// watchCache is called as a request reaches r. Its result reports whether the key store may have replayed the
// response, although the database has lost that outcome. It may only if the record cannot be read, and r is
// unaware of the loss.
func (w *world) watchCache(j *job, r *replica, current database) func(response) bool {
	unnoticed := w.lossUnnoticed.Load() && !r.loggedLoss.Load()

	return func(got response) bool {
		caches := w.has(keyStore) && !w.has(strongClaims)
		if !caches || !got.troubled || got.status != j.seen().lostOutcome {
			return false
		}

		// A replica is unaware of a loss until it has reached the new primary, or has noticed a snapshot.
		if unnoticed || r.connection.last.Load().database != current {
			return true
		}
		if !w.has(wrongStatement) {
			return false
		}

		// It is again once an operator has stated that nothing was lost.
		v := w.view(j)
		return v.count(booked) == 0 && !v.record.State.Final()
	}
}

// lossLog is a replica's log. It notes the line about lost commits, which is the only one with evidence.
type lossLog struct {
	slog.Handler
	replica *replica
}

func (r *replica) logger() *slog.Logger { return slog.New(lossLog{slog.DiscardHandler, r}) }

func (lossLog) Enabled(_ context.Context, level slog.Level) bool { return level == slog.LevelError }

func (l lossLog) Handle(_ context.Context, line slog.Record) error {
	for attribute := range line.Attrs {
		if attribute.Key == "evidence" {
			l.replica.loggedLoss.Store(true)
		}
	}
	return nil
}
