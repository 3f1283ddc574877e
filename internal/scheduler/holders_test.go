package scheduler

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestHolders_DamagedListIsLogged(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	s := &Scheduler{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	row := &settings{queueID: queueID{limitKind, "model"}, holders: `[{"id":"a","places":`}

	const reads = 100
	for range reads {
		if held := s.holdersOf(row, time.Unix(1e9, 0)).places(); held != 0 {
			t.Fatalf("got %d held places, want 0", held)
		}
	}
	if lines := strings.Count(log.String(), "limit=model"); lines == 0 || lines == reads {
		t.Errorf("%d reads have logged %d lines, want a few", reads, lines)
	}
}
