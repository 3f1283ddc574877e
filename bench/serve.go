package main

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"regexp"
)

// service is a running "retryproof-payments serve".
type service struct {
	url string
	pid int
}

var readyURL = regexp.MustCompile(`http://\S+`)

// startService runs the payment service until the trial ends. It inherits no environment, because
// the shell may be configured for a real installation, which must not receive this traffic.
func (t *trial) startService(env []string, flags ...string) (service, error) {
	dir, err := t.tempDir()
	if err != nil {
		return service{}, err
	}

	cmd := exec.CommandContext(t.ctx, t.binary, "serve", "--listen", "127.0.0.1:0", "--data", dir, "--log-level", "error")
	cmd.Args = append(cmd.Args, flags...)
	cmd.Env = append([]string{}, env...) // nil would inherit
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return service{}, err
	}
	if err := cmd.Start(); err != nil {
		return service{}, err
	}
	t.cleanup(func() { _ = cmd.Wait() })

	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if url := readyURL.FindString(lines.Text()); url != "" {
			return service{url, cmd.Process.Pid}, nil
		}
	}
	return service{}, errors.New("retryproof-payments serve exited before it was ready; see its error above")
}

// serveIdle measures the database round trips per second and the CPU usage of the payment service,
// with its embedded broker and provider emulators, while it receives no traffic.
func serveIdle(t *trial) ([]float64, error) {
	proxy, err := t.interpose(&t.postgres, 0)
	if err != nil {
		return nil, err
	}
	s, err := t.startService(nil, "--store", t.postgres)
	if err != nil {
		return nil, err
	}
	if err := t.sleep(t.duration); err != nil { // lets the start-up work finish
		return nil, err
	}

	window := 3 * t.duration
	requests, used := proxy.requests.Load(), cpuTime(s.pid)
	err = t.sleep(window)
	requests, used = proxy.requests.Load()-requests, cpuTime(s.pid)-used
	return []float64{float64(requests) / window.Seconds(), 100 * used.Seconds() / window.Seconds()}, err
}
