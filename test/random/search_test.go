package random

import (
	"context"
	"time"

	"github.com/retryproof/retryproof"
)

// lookup is the shop's Operation.Lookup.
func (p *provider) lookup(ctx context.Context, key string) (reply *receipt, err error) {
	w := p.world
	j := &job{}
	if called, ok := w.byProviderKey.Load(key); ok {
		j = called.(*job)
		defer func() { w.log(j.Job, "search: %v (%v)", reply, err) }()
	}

	if err := p.searchFault(ctx); err != nil {
		j.note(func(f *facts) { f.searchFailedAt = time.Now() })
		if w.has(emptyLookups) {
			return p.settings.zeroReply(), nil
		}
		return nil, err
	}

	var found *effect
	for _, e := range j.seen().effects {
		if e.key == key && !time.Now().Before(e.shownAt) {
			found = e
		}
	}

	if found == nil {
		return nil, retryproof.ErrNotAtProvider
	}

	// idempotency.External.Lookup cannot report a wait: any error but ErrNotAtProvider is a failed search.
	if j.api == viaMiddleware && time.Now().Before(found.readyAt) {
		j.note(func(f *facts) { f.searchFailedAt = time.Now() })
	}
	return found.reply()
}

func (p *provider) searchFault(ctx context.Context) error {
	w := p.world
	switch {
	case sleep(ctx, w.upTo(100*time.Millisecond)) != nil, p.down.active():
		return retryproof.NoEffect(errConnection)
	case p.searchDown.active(), w.fault(failingSearch, 15):
		return errConnection
	case w.fault(throttledCalls, 10):
		return retryproof.Throttled(time.Second)
	}
	return nil
}
