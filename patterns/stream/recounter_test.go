package stream_test

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// pool is one process's connections. As on MySQL, the library's writes share them with the application.
type pool struct {
	*memory.Store
	taken chan struct{}
}

func (p *pool) ConnectionPool() (any, int) { return p, cap(p.taken) }

func (p *pool) use(ctx context.Context, f func() error) error {
	select {
	case p.taken <- struct{}{}:
		defer func() { <-p.taken }()
		return f()
	case <-ctx.Done():
		return store.Unavailable(ctx.Err())
	}
}

func (p *pool) Update(ctx context.Context, op store.Op) error {
	return p.use(ctx, func() error { return p.Store.Update(ctx, op) })
}

// startOnPool runs a process whose recounts each hold one of size connections.
func (f *fleet) startOnPool(size int, recount recountFunc) {
	db := &pool{Store: f.db, taken: make(chan struct{}, size)}
	query := func(ctx context.Context, t total, upTo stream.Position) (total, error) {
		err := db.use(ctx, func() (err error) {
			t, err = recount(ctx, t, upTo)
			return err
		})
		return t, err
	}

	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	if err == nil {
		err = stream.Register(client, &cursor{fleet: f}, f.program, query, f.config)
	}
	if err != nil {
		f.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(ctx) })
	f.Cleanup(func() { cancel(); running.Wait() })
}

func TestRegister_SlowRecountsLeaveAConnectionForTheLease(t *testing.T) {
	t.Parallel()
	for _, size := range []int{3, 4, 5} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, withFleet(func(f *fleet) {
				recount := f.slowRecount(12*time.Second, new(atomic.Int32))
				f.startOnPool(size, recount)
				f.startOnPool(size, recount)
				for i := range 8 {
					f.addLate(strconv.Itoa(i))
				}

				time.Sleep(5 * time.Minute)
				for i := range 8 {
					f.want(strconv.Itoa(i), 101, true)
				}
			}))
		})
	}
}

func TestRegister_HangingRetriesLeaveAPlaceInASmallPool(t *testing.T) {
	t.Parallel()
	synctest.Test(t, withFleet(func(f *fleet) {
		f.startOnPool(3, func(ctx context.Context, t total, upTo stream.Position) (total, error) {
			if t.Merchant == "good" {
				return f.recount(ctx, t, upTo)
			}
			<-ctx.Done()
			return t, ctx.Err()
		})
		f.addLate("bad1")
		f.addLate("bad2")
		time.Sleep(7 * time.Minute) // both have timed out, and are due again

		f.addLate("good")
		time.Sleep(90 * time.Second)
		f.want("good", 101, true)
	}))
}
