package postgres

// This file sends hints with NOTIFY. listen.go receives them.

import (
	"context"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sweep"
)

const (
	// hintPause is the shortest time between two statements that send hints. PostgreSQL commits the
	// transactions that notify one at a time, so the application's own must not be among them.
	hintPause = 10 * time.Millisecond

	maxHintBytes    = 255
	hintsPerPayload = 30 // a payload must be under 8,000 bytes
	maxUnsentHints  = 3000
)

// hintRetryPause is the time between two tries to send hints, or to open the listening connection.
var hintRetryPause = backoff.Doubling{Min: 100 * time.Millisecond, Max: 5 * time.Second}

var _ store.Hinter = (*Store)(nil)

// hintSender holds the hints that wait for the next statement.
type hintSender struct {
	send    sweep.Trigger
	sending sync.Mutex // lets Close wait for a statement in progress

	mu     sync.Mutex
	unsent map[string]struct{}
}

// serveHints sends the waiting hints until ctx ends. A database that keeps rejecting them gets ever fewer tries.
func (d *database) serveHints(ctx context.Context) {
	failures := 0
	d.hints.send.Serve(ctx, hintPause, func() {
		sent, err := d.sendHints()
		if sent {
			failures = 0
		}
		if err == nil || ctx.Err() != nil {
			return
		}

		failures++
		level := slog.LevelDebug
		if failures == 1 {
			level = slog.LevelWarn
		}
		d.config.Logger.Log(ctx, level, "postgres: cannot notify other processes, so their polls find the work; "+
			"if the database does not allow NOTIFY, set Config.PollOnly", "error", redactError(err))
		_ = clock.System().Sleep(ctx, hintRetryPause.After(failures))
	})
}

// SendHint implements [store.Hinter] with NOTIFY, unless [Config.PollOnly] is set.
func (s *Store) SendHint(hint string) {
	if s.db.config.PollOnly || len(hint) > maxHintBytes {
		return
	}

	h := &s.db.hints
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.unsent == nil {
		h.unsent = map[string]struct{}{}
	}
	if len(h.unsent) < maxUnsentHints { // polls make up for the others
		h.unsent[hint] = struct{}{}
	}
	h.send.Request()
}

// takePayloads removes the unsent hints, and returns them with one hint on each line.
func (h *hintSender) takePayloads() (payloads []string) {
	h.mu.Lock()
	hints := slices.AppendSeq(make([]string, 0, len(h.unsent)), maps.Keys(h.unsent))
	clear(h.unsent)
	h.mu.Unlock()

	for lines := range slices.Chunk(hints, hintsPerPayload) {
		payloads = append(payloads, strings.Join(lines, "\n"))
	}
	return payloads
}

// sendHints sends the waiting hints in one transaction. It drops them if that fails, as it does while a
// stalled listener keeps the server's queue full. Polls find the work in any case.
func (d *database) sendHints() (sent bool, _ error) {
	d.hints.sending.Lock()
	defer d.hints.sending.Unlock()

	payloads := d.hints.takePayloads()
	if len(payloads) == 0 {
		return false, nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), d.pingTimeout())
	defer cancel()

	// A ping would delay every hint of a quiet process by a round trip. So only the second try has one.
	err := d.notify(withoutPing(ctx, math.MaxInt64), payloads)
	if err != nil && ctx.Err() == nil {
		err = d.notify(ctx, payloads)
	}
	return err == nil, err
}

func (d *database) notify(ctx context.Context, payloads []string) error {
	_, err := d.pool.Exec(ctx, "SELECT pg_notify($1, unnest($2::text[]))", d.config.Schema, payloads)
	return err
}
