package manifest

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// watchFor covers one renewal of a running process, with its jitter.
const watchFor = RenewEvery * 3 / 2

// RunningService returns the name of a service that is running on db, or "". Running processes
// renew a timestamp in their manifest. A recent timestamp may have come with a dump, so
// RunningService then polls for up to watchFor to see whether it changes.
func RunningService(ctx context.Context, db store.DB, c clock.Clock) (string, error) {
	_, all, err := loadAll(ctx, db, "")
	if err != nil {
		return "", err
	}

	until := c.Now()
	marks := map[string]time.Time{}
	for _, m := range all {
		marks[m.Service] = m.lastMark()
		if c.Now().Sub(m.lastMark()) < LiveFor {
			until = c.Now().Add(watchFor)
		}
	}

	for c.Now().Before(until) {
		if err := c.Sleep(ctx, time.Second); err != nil {
			return "", err
		}
		_, all, err = loadAll(ctx, db, "")
		if err != nil {
			return "", err
		}
		for _, m := range all {
			if !m.lastMark().Equal(marks[m.Service]) {
				return m.Service, nil
			}
		}
	}
	return "", nil
}

func (m *Manifest) lastMark() time.Time {
	last := m.RunAt
	for _, entry := range m.Entries {
		if entry.SeenAt.After(last) {
			last = entry.SeenAt
		}
	}
	return last
}

// ResetKeys lets the service's next release derive other provider keys, as it does under a new
// installation ID. Its names stay protected.
func (k *Keeper) ResetKeys(ctx context.Context) error {
	return k.edit(ctx, func(m *Manifest) error {
		for _, entry := range m.Entries {
			entry.SampleKey = ""
		}
		return nil
	})
}
