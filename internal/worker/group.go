package worker

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/retryproof/retryproof/clock"
)

// Group runs a set of background loops, to which more can be added while it runs. The zero value is
// ready to use.
type Group struct {
	mu      sync.Mutex
	loops   []Loop
	running bool

	// start runs a background loop in a new goroutine. [Group.Run] sets it, and resets it to nil
	// when its context is canceled, so that [Group.Add] starts no loop during shutdown.
	start func(Loop)

	cancel  context.CancelFunc // ends the latest Run
	aborted error

	failingSince sync.Map // loop name to the time.Time at which its current run of failures began
}

// Add adds a loop, and starts it if the group is running.
func (g *Group) Add(l Loop) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.loops = append(g.loops, l)
	if g.start != nil {
		g.start(l)
	}
}

// Loops returns the loops in the order in which they were added.
func (g *Group) Loops() []Loop {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.loops)
}

// Run runs the loops until ctx is canceled or [Group.Abort] is called, and all of them have returned.
func (g *Group) Run(ctx context.Context, config Config) error {
	config.Clock = cmp.Or(config.Clock, clock.System())
	var loops sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	g.mu.Lock()
	if g.running {
		g.mu.Unlock()
		return errors.New("retryproof: Run is already running on this client; call it once")
	}
	g.running, g.cancel = true, cancel
	g.start = func(l Loop) { loops.Go(func() { Run(ctx, config, g.watch(l, config.Clock)) }) }
	for _, l := range g.loops {
		g.start(l)
	}
	g.mu.Unlock()

	<-ctx.Done()

	g.mu.Lock()
	g.start = nil
	g.mu.Unlock()
	loops.Wait()

	for _, l := range g.Loops() {
		if l.Drain != nil {
			loops.Go(func() { l.Drain(context.WithoutCancel(ctx)) })
		}
	}
	loops.Wait()

	g.mu.Lock()
	defer g.mu.Unlock()
	g.running = false
	return g.aborted
}

// Abort makes [Group.Run] shut down and return err.
func (g *Group) Abort(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.aborted = err
	if g.running {
		g.cancel()
	}
}

// Wake notifies the Loop.Wake signal of the loops with the given name.
func (g *Group) Wake(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for i := range g.loops {
		if g.loops[i].Name == name {
			g.loops[i].Wake.Notify()
		}
	}
}

// Stopping reports whether no new call should start, because ctx has ended or [Group.Run] is shutting
// down. Unlike the function [Stopping], it needs no value from ctx.
func (g *Group) Stopping(ctx context.Context) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return ctx.Err() != nil || g.running && g.start == nil
}

// Running reports whether [Group.Run] is in progress.
func (g *Group) Running() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.running
}
