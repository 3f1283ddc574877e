package nats

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

const (
	// syncInterval is how often a process rereads its subscription's state from the key-value
	// bucket and pings the other processes that share the subscription. Pings use core NATS, so an
	// idle subscription writes nothing to disk.
	syncInterval = time.Second
	// maxMissedPings is the number of consecutive ping timeouts after which a process is removed
	// from a subscription and its partitions are reassigned. A disconnected process is removed
	// immediately.
	maxMissedPings = 5
	// maxStateBytes limits the total size of the partition checkpoints in a subscription's
	// key-value entry.
	maxStateBytes = 256 << 10
)

// member represents this process among those that share one subscription. It reads its share of the
// partitions and saves their checkpoints.
type member struct {
	q        *Queue
	key, id  string
	receiver *broker.Receiver
	pings    *natsgo.Subscription
	done     chan struct{} // closed when the background goroutine (member.run) exits

	// life is the context of member.run and the readers. member.Close cancels it.
	life context.Context
	end  context.CancelFunc

	mu         sync.Mutex
	state      state
	readers    map[int]*reader // the reader of each partition that this process owns
	reconnects uint64
	left       bool
}

// join implements broker.Join: it makes this process a member of the subscription, which responds
// to the other members' pings and reads its share of the partitions into r. The first call also
// starts the removal of acknowledged messages.
func (q *Queue) join(subscription string, r *broker.Receiver) (broker.Feed, error) {
	m := &member{
		q:        q,
		key:      stateKey(subscription),
		id:       rand.Text()[:12],
		receiver: r,
		done:     make(chan struct{}),
		readers:  map[int]*reader{},
	}
	pings, err := q.nc.Subscribe(m.subject(m.id), func(ping *natsgo.Msg) { _ = ping.Respond(nil) })
	if err != nil {
		return nil, err
	}
	m.pings = pings
	m.life, m.end = context.WithCancel(q.life)

	go m.run(m.life)
	q.trimming.Do(func() { go q.trimLoop(q.life) })
	return m, nil
}

// subject returns the NATS subject on which the member with this ID responds to liveness pings. The
// stream does not store messages on that subject.
func (m *member) subject(id string) string { return m.q.cfg.Subject + ".members." + id }

// run keeps this process's share of the subscription's partitions up to date until ctx ends. In
// each round it pings the other members, removes those that no longer respond, and rebalances.
func (m *member) run(ctx context.Context) {
	defer close(m.done)

	var missed map[string]int
	for first := true; ; first = false {
		missed = m.ping(ctx, missed)
		var gone []string
		for id, count := range missed {
			if count >= maxMissedPings {
				gone = append(gone, id)
			}
		}
		// Report makes the application's next Receive return the error. Reporting nil clears the error
		// of an earlier round.
		if err := m.sync(ctx, true, gone); ctx.Err() == nil {
			m.receiver.Report(err)
		}

		// The first round has no members to ping, because it is the first to load their list. The
		// second round therefore follows immediately, so that the partitions of a crashed process are
		// taken over without delay.
		if !first && !broker.Sleep(ctx, syncInterval, nil) {
			return
		}
	}
}

// ping pings the other processes that share the subscription. It returns, by member ID, how many
// consecutive pings each has missed; before holds those counts from the previous call.
func (m *member) ping(ctx context.Context, before map[string]int) map[string]int {
	m.mu.Lock()
	members := m.state.Members
	m.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, syncInterval)
	defer cancel()
	errs := make([]error, len(members))
	var wg sync.WaitGroup
	for i, id := range members {
		if id != m.id {
			wg.Go(func() { _, errs[i] = m.q.nc.RequestWithContext(ctx, m.subject(id), nil) })
		}
	}
	wg.Wait()

	missed := map[string]int{}
	for i, id := range members {
		switch {
		case errors.Is(errs[i], natsgo.ErrNoResponders): // its connection is closed
			missed[id] = maxMissedPings
		case errors.Is(errs[i], context.DeadlineExceeded):
			missed[id] = before[id] + 1
		}
	}
	return missed
}

func (m *member) Save(ctx context.Context) error { return m.sync(ctx, false, nil) }

// Close implements broker.Feed. It stops member.run and the readers. It then saves the checkpoints
// and removes this process from the subscription, which frees its partitions.
func (m *member) Close() {
	// If the update below fails, the other members remove this one when it stops responding.
	defer func() { _ = m.pings.Unsubscribe() }()

	m.end()
	<-m.done
	if err := m.sync(context.Background(), true, []string{m.id}); err != nil {
		m.q.cfg.Logger.Warn("could not save acknowledgements while closing; recent messages will be redelivered",
			"subscription", m.key, "error", err)
	}
}

// sync saves this process's checkpoints in the subscription's key-value entry, removes the
// processes listed in gone and rebalances the partitions. It rereads the entry first if reload is
// set, and retries if another process wrote the entry concurrently.
func (m *member) sync(ctx context.Context, reload bool, gone []string) error {
	ctx, cancel := context.WithTimeout(ctx, broker.RequestTimeout)
	defer cancel()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.left {
		return broker.ErrClosed
	}
	// Close leaves the subscription by listing this process in gone. Later calls must fail, because
	// they would add the process to the subscription again.
	m.left = slices.Contains(gone, m.id)

	for ; ; reload = true {
		if reload {
			if err := m.reload(ctx); err != nil {
				return err
			}
		}
		if err := m.update(ctx, gone); !isConflict(err) {
			return err
		}
	}
}

// reload reads the subscription's shared state into m.state. It stops the readers of the partitions
// that this process no longer owns, or all readers if the stream was recreated or truncated. After
// a reconnect it restarts the others, whose pull requests are lost.
func (m *member) reload(ctx context.Context) error {
	s, err := m.q.load(ctx, m.key)
	if err != nil {
		return err
	}
	if s.reset && !m.state.reset {
		m.q.cfg.Logger.Error("stream was recreated or truncated, so messages may be lost; reading it from the start",
			"stream", m.q.cfg.Stream, "subscription", m.key)
	}

	// While JetStream's storage is full, update cannot save the partitions that this process has taken
	// over. The stored owners are then out of date, so they are no reason to stop a reader.
	_, unsaved := m.q.unsaved.Load(m.key)
	reconnects := m.q.nc.Stats().Reconnects
	for i, r := range m.readers {
		streamChanged := s.reset || !s.Stream.Equal(m.state.Stream)
		if streamChanged || (s.Partitions[i].Owner != m.id && !unsaved) {
			r.stop()
			delete(m.readers, i)
		} else if reconnects != m.reconnects {
			r.interrupt()
		}
	}
	m.state, m.reconnects = s, reconnects
	return nil
}

// update removes the processes in gone from the subscription and rebalances its partitions. It
// saves the assignments and checkpoints to the key-value bucket if they have changed, and then
// starts reading the partitions that this process has gained.
func (m *member) update(ctx context.Context, gone []string) error {
	next := m.state.rebalance(m.id, gone)
	// Copy each reader's checkpoint into next. If this process is giving up the partition, stop the
	// reader first, so that its checkpoint cannot change after it has been copied.
	for i, r := range m.readers {
		p := &next.Partitions[i]
		if p.Owner != m.id {
			r.stop()
		}
		p.Checkpoint, p.LastRead = r.checkpoint(maxStateBytes / len(next.Partitions))
	}

	changed := next.reset ||
		!slices.Equal(next.Members, m.state.Members) ||
		!slices.Equal(next.Partitions, m.state.Partitions)
	if changed {
		switch revision, err := m.q.store(ctx, m.key, next); {
		case err == nil:
			next.revision, next.reset = revision, false
			m.q.unsaved.Delete(m.key)
		case isFull(err):
			// Only consuming and trimming frees space, so continue with the state in memory.
			if _, logged := m.q.unsaved.Swap(m.key, next); !logged {
				m.q.cfg.Logger.Warn("JetStream storage is full; the subscription's acknowledgements are kept only "+
					"in memory until space is freed", "subscription", m.key)
			}
		default:
			return err
		}
	}
	m.state = next

	for i, p := range next.Partitions {
		if r := m.readers[i]; p.Owner != m.id {
			delete(m.readers, i)
		} else if r == nil || r.stopped {
			m.readers[i] = m.startReader(i, p)
		}
	}
	return nil
}
