package main

// This benchmark measures how three worker processes share a provider that serves eight calls at a time.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
)

const (
	modelPlaces  = 8
	batchPlaces  = 6
	modelWorkers = 3
)

// BenchmarkSharedLimit has no entry for River, whose limits across processes are not in its free edition.
func BenchmarkSharedLimit(b *testing.B) {
	b.Run("backlog", func(b *testing.B) { measure(b, fillLimit, "most-calls", "busy-share", "places-back-s") })
	b.Run("reserve", func(b *testing.B) { measure(b, reservePlaces, "most-calls", "idle-ms", "behind-batch-ms") })
}

// A modelCall is the input of a job that calls the provider.
type modelCall struct {
	URL string `json:"url"`
}

type modelClient struct {
	*retryproof.Client[pgx.Tx]
	chat, batch *retryproof.Job[pgx.Tx, modelCall]
	kinds       []*retryproof.Job[pgx.Tx, modelCall] // instead of those two, in a fleet
}

func openModelClient(t *trial) (*modelClient, error) {
	if err := t.newPool(); err != nil {
		return nil, err
	}
	client, err := t.newClient(retryproof.Config{})
	if err != nil {
		return nil, err
	}

	define := func(name string, places int) (*retryproof.Job[pgx.Tx, modelCall], error) {
		limit := retryproof.SharedLimit{Name: "model", Max: places}
		return retryproof.DefineJob(client, name, callModel, retryproof.JobConfig{SharedLimit: limit})
	}
	chat, chatErr := define("chat", modelPlaces)
	batch, batchErr := define("batch", batchPlaces)
	return &modelClient{Client: client, chat: chat, batch: batch}, errors.Join(chatErr, batchErr)
}

func modelWorker(t *trial) (func(context.Context) error, error) {
	client, err := openModelClient(t)
	if err != nil {
		return nil, err
	}
	return client.Run, nil
}

func callModel(ctx context.Context, call modelCall) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, call.URL, http.NoBody)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// model is the provider. Each call takes the same time, unless its caller dies.
type model struct {
	url       string
	takes     time.Duration
	calls     atomic.Int64
	chatBegan chan time.Time // gets the start of each call to /timed

	mu            sync.Mutex
	running, most int
}

func (t *trial) serveModel(takes time.Duration) *model {
	m := &model{takes: takes, chatBegan: make(chan time.Time, 1)}
	server := httptest.NewServer(m)
	t.cleanup(server.Close)
	m.url = server.URL
	return m
}

func (m *model) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/timed" {
		m.chatBegan <- time.Now()
	}
	m.calls.Add(1)
	m.add(1)
	defer m.add(-1)
	_ = clock.System().Sleep(r.Context(), m.takes)
}

// add changes the number of calls in progress. It returns that number, and the highest so far.
func (m *model) add(n int) (running, most int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.running += n
	m.most = max(m.most, m.running)
	return m.running, m.most
}

// limitTrial is a web process, its workers and their provider.
type limitTrial struct {
	*trial
	model   *model
	web     *modelClient
	workers []workerProcess
}

func newLimitTrial(t *trial) (*limitTrial, error) {
	web, err := openModelClient(t)
	if err != nil {
		return nil, err
	}
	l := &limitTrial{trial: t, model: t.serveModel(time.Second), web: web}
	return l, l.startWorkers("model", modelWorkers)
}

func (l *limitTrial) startWorkers(kind string, n int) error {
	for range n {
		worker, err := l.startWorker(kind)
		if err != nil {
			return err
		}
		l.workers = append(l.workers, worker)
	}
	return l.sleep(3 * warmUp)
}

func (l *limitTrial) start(job *retryproof.Job[pgx.Tx, modelCall], path string, n int) error {
	items := slices.Repeat([]retryproof.StartItem[modelCall]{{Input: modelCall{l.model.url + path}}}, n)
	return l.web.Transact(l.ctx, func(ctx context.Context, tx pgx.Tx) error {
		_, err := job.StartMany(ctx, tx, items)
		return err
	})
}

// sample passes the number of calls in progress to f, about every millisecond for d.
func (l *limitTrial) sample(d time.Duration, f func(running int)) error {
	for began := time.Now(); time.Since(began) < d; {
		running, _ := l.model.add(0)
		f(running)
		if err := l.sleep(time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// fillLimit is a workload with a backlog. Its values are the most calls at a time, the share of the places
// that are busy, and the seconds from the kill of the workers until a new one fills every place.
func fillLimit(t *trial) ([]float64, error) {
	l, err := newLimitTrial(t)
	if err != nil {
		return nil, err
	}
	if err := l.start(l.web.chat, "/", modelPlaces*int((t.duration+time.Minute).Seconds())); err != nil {
		return nil, err
	}

	var busy, places int
	if err := l.sample(t.duration, func(running int) { busy, places = busy+running, places+modelPlaces }); err != nil {
		return nil, err
	}

	// A new worker holds no place yet, so it has to wait for all of them.
	for _, worker := range l.workers {
		if err := worker.Kill(); err != nil {
			return nil, err
		}
	}
	killedAt := time.Now()
	if _, err := t.startWorker("model"); err != nil {
		return nil, err
	}
	if err := t.sleep(time.Second); err != nil {
		return nil, err
	}

	var back time.Duration
	err = l.sample(30*time.Second, func(running int) {
		if running == modelPlaces && back == 0 {
			back = time.Since(killedAt)
		}
	})
	if err == nil && back == 0 {
		err = fmt.Errorf("the places were not back after %v", time.Since(killedAt))
	}

	_, most := l.model.add(0)
	return []float64{float64(most), float64(busy) / float64(places), back.Seconds()}, err
}

// reservePlaces is a workload with single interactive calls. Its values are the most calls at a time, and the
// median delay of an interactive call: on an idle system, and while a batch has a backlog.
func reservePlaces(t *trial) ([]float64, error) {
	l, err := newLimitTrial(t)
	if err != nil {
		return nil, err
	}

	idle, err := l.chatDelay()
	if err != nil {
		return nil, err
	}
	if err := l.start(l.web.batch, "/", 3*batchPlaces**pickups); err != nil {
		return nil, err
	}
	behindBatch, err := l.chatDelay()

	_, most := l.model.add(0)
	return []float64{float64(most), idle, behindBatch}, err
}

// chatDelay returns the median milliseconds from the commit of an interactive job until the provider has its call.
func (l *limitTrial) chatDelay() (float64, error) {
	var delays []float64
	for range *pickups {
		if err := l.sleep(730 * time.Millisecond); err != nil { // at most two of these calls overlap
			return 0, err
		}
		if err := l.start(l.web.chat, "/timed", 1); err != nil {
			return 0, err
		}

		committedAt := time.Now()
		select {
		case beganAt := <-l.model.chatBegan:
			delays = append(delays, beganAt.Sub(committedAt).Seconds()*1000)
		case <-l.ctx.Done():
			return 0, l.ctx.Err()
		}
	}
	return median(delays), nil
}
