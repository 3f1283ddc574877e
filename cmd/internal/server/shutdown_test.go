package server

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestShutdown_EndsWithin30Seconds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		err := LimitShutdown(ctx, func() error {
			<-t.Context().Done()
			return nil
		})

		signaled, _ := ctx.Deadline()
		if took := time.Since(signaled); !errors.Is(err, errShutdownTimeout) || took <= 0 || took >= 30*time.Second {
			t.Errorf("got %v after %v, want a timeout within 30s", err, took)
		}
	})
}
