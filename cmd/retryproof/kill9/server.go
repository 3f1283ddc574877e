package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"time"
)

// server manages the process under test across restarts.
type server struct {
	options
	process *exec.Cmd
	exited  chan error
}

// startTimeout allows for a broker that is also restarting.
const startTimeout = time.Minute

// start launches the process and waits until it is ready.
func (s *server) start(ctx context.Context) error {
	args := []string{"serve", "--listen", s.listen, "--data", s.data, "--log-level", "error"}
	if s.store != "" {
		args = append(args, "--store", s.store)
	}
	if s.queue != "" {
		args = append(args, "--queue", s.queue)
	}

	s.process = exec.Command(s.binary, append(args, s.extra...)...)
	s.process.Stderr = os.Stderr
	if err := s.process.Start(); err != nil {
		return err
	}

	s.exited = make(chan error, 1)
	go func() { s.exited <- s.process.Wait() }()
	deadline := time.Now().Add(startTimeout)
	for time.Now().Before(deadline) {
		var ready struct{ Status string }
		if getJSON(ctx, "http://"+s.listen+"/readyz", &ready) == nil && ready.Status == "ready" {
			return nil
		}

		select {
		case err := <-s.exited:
			s.process = nil
			return fmt.Errorf("the server exited unexpectedly: %w", err)
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}

	return fmt.Errorf("the server was not ready within %v", startTimeout)
}

// kill sends SIGKILL and waits for the process to exit.
func (s *server) kill() {
	if s.process == nil {
		return
	}
	_ = s.process.Process.Kill()
	<-s.exited //nolint:errcheck // always "signal: killed"
	s.process = nil
}

func getJSON(ctx context.Context, url string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}

	r.Header.Set("Authorization", "Bearer demo-operator")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", url, resp.Status)
	}

	return json.NewDecoder(resp.Body).Decode(into)
}
