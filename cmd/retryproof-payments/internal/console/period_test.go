package console

import (
	"bytes"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
)

func TestReconcile_SingularCounts(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	var got bytes.Buffer
	if err := writeReconciled(&got, "payments", reconcile.Report{
		From:    at,
		To:      at.AddDate(0, 0, 1),
		Local:   1,
		Remote:  21,
		Settled: 1,
	}); err != nil {
		t.Fatal(err)
	}

	if want := "payments, 2026-01-01T00:00:00Z to 2026-01-02T00:00:00Z: 1 local record, 21 remote, 0 differences, 1 resolved\n"; got.String() != want {
		t.Errorf("got %q, want %q", got.String(), want)
	}
}
